"""Logs in their own shape, read through a mapping file that says which fields and events mean what."""
