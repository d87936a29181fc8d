"""What an operator does to running sites from outside, as their client: check them, and recover lost writes."""
