"""The wire formats of TCB: messages, batches (spans) of messages, and the digests that detect forks."""
