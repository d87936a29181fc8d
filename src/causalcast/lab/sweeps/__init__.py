"""From an experiment to its results: the runs, their tasks on Spark, their records and the summary."""
