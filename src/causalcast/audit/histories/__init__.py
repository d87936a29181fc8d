"""Client histories: do reads fit session guarantees and causal consistency? See `docs/audit/histories.md`."""
