"""Values that leave a replica and come back: exports, and the writes of lost batches."""
