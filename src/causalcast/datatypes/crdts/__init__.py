"""This package has the replicated data types themselves, each with its handle. They do no I/O."""
