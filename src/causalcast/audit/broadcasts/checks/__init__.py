"""The checks of the properties P1 to P6. `replay` runs them on each log, against the clock of `causality`."""
