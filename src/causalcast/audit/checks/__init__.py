"""The properties, P1 to P6."""
