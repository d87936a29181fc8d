"""The state that all parts of a process share: the table of members, and the ledger of dots with its pieces."""
