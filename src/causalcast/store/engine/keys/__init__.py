"""Work on whole keys that outlasts one command: expiry, eviction, and the moves of large values."""
