"""A run of an experiment on real processes: `member` is one of them, `run` starts them and feeds the probes."""
