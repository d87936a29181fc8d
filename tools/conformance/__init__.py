"""The store before outside judges: the test suites of Redis and redis-py, and real client libraries."""
