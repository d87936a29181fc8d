"""Where the stages run: this process, or Spark."""
