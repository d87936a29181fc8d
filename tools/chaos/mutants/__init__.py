"""`python -m chaos.mutants` tests the tests: it plants one small fault at a time, and reports those that none notices.

`mutations` makes the mutants of a file, and `selection` chooses those of a path or a diff. `survey` records which tests
reach each line, with the help of `recorder`. `trial` runs a mutant's tests, the quickest first.
"""
