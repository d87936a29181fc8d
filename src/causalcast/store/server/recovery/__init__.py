"""The files from which data comes back: backups, kept copies of places, and lost writes."""
