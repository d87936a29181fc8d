"""Checks of the clocks that traces carry."""
