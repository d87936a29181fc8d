"""`python -m chaos.mutants` tests the tests: it plants one small fault at a time, and reports those that none notices.

`mutations` makes the mutants of a file, and `selection` chooses those of a path or a diff. `survey` runs the tests once
with `probes` in place of the mutants, to find those in which each would change a step. `trials` chooses a mutant's
tests and keeps its verdict, and a `bench` runs them. `plugins` is the part of a survey and a bench inside pytest.
"""
