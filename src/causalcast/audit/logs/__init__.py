"""What each log says."""
