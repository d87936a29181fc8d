"""Spark for the laboratory and the audit: `session` finds or starts a session, and `jobs` follows its jobs.

`javas`, `tuning` and `daemon` set up a new session. Every use of a private name of PySpark is in `internals`.
"""
