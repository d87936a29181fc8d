"""Runs on real processes across the executors: see `job`. The demonstration shares `children` and `relay`."""
