"""The selection of tests for the short run, `make test`.

`lists` names the tests that are left out and those that always run. `short` applies both. `times` measures the tests
in `make test-full`, and `renew` writes the list of slow tests from those times.
"""
