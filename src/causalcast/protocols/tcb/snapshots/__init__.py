"""The complete state of a TCB process: its snapshot for a restart, and its transfer to a joiner."""
