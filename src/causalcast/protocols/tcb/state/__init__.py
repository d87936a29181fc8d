"""The state that all parts of a TCB process share: the table of members, and the record of known dots (the ledger)."""
