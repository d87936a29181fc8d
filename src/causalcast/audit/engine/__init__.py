"""The engines that run the stages of an audit: this process, or Spark. `base` has their contract."""
