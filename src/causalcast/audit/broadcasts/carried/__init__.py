"""Checks of the vector clocks, or the named causes, that imported traces carry."""
