"""Watching traces that are being written."""
