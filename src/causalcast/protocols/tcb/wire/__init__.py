"""What members send each other: messages, spans of messages, and digests."""
