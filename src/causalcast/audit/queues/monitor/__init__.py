"""The monitor: the rules of `checks`, applied to the logs of a queue while they grow.

`arrivals` turns new lines into blocks, one for each bucket of ids. `window` is the state of one bucket, and judges a
message once `progress` shows that its consumers' own logs have passed it. None of them reads a clock or a file.
`stream` runs them in Spark, and `watching` is the command, for a folder or a Kafka topic.
"""
