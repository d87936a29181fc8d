"""What clients learn without asking again: wake-ups, invalidations and published messages."""
