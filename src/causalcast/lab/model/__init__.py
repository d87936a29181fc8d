"""The terms of an experiment: a run as data, reference values, and tolerances."""
