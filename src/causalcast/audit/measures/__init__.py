"""What is measured, as sums."""
