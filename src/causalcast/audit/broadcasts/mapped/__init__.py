"""Logs that a mapping has read, turned into the rows of a trace, and findings turned back into their ids."""
