"""From violations to what a person reads."""
