"""The one switch for the tests' effort: `CAUSALCAST_THOROUGH=1`, which `make test-thorough` sets.

A test that repeats asks `examples` how often. A test or a case that is too dear for the gate has the mark `thorough`.
"""

import os

THOROUGH = os.environ.get("CAUSALCAST_THOROUGH", "") not in {"", "0"}


def examples(*, gate, full):
    """Return the examples, or their number, for this run of the tests."""
    return full if THOROUGH else gate
