"""A replica for programs with threads and no event loop."""
