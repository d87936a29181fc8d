"""Replicated data types on causal tags and stability."""
