"""Reads recorded workloads: `tables` of messages in CSV or Parquet, and `traces` of real groups.

Both give their messages to a `builder`. `files` picks the reader for a path.
"""
