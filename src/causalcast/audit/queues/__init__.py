"""The audit of a queue: each message is owed once to each consumer group.

`reading` turns logs into rows, and `checks` has the rules, as SQL that DuckDB runs on a bucket of rows. `batch` and
`stages` apply the rules to complete logs, on either engine. `monitor` applies them to logs that still grow. `run` is
the entry point for complete logs.
"""
