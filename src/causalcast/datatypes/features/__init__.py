"""What a replica offers beside its values: presence, and the feed of changes."""
