"""The whole state of a process: written down for a restart, or installed at a joiner."""
