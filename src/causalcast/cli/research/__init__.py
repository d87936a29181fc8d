"""The commands `simulate`, `explore`, `lab` and `stacks`."""
