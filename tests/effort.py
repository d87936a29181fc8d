"""The one switch for the tests' effort: `CAUSALCAST_THOROUGH=1`, which `make test-thorough` sets.

A test that repeats asks `examples` how often. What is too expensive for the gate has the mark `thorough`.
Of a test with the mark `sampled(n)`, the gate runs n cases.
"""

import os
import secrets
import zlib

THOROUGH = os.environ.get("CAUSALCAST_THOROUGH", "") not in {"", "0"}
GATE_SEED = 1
SEED = int(os.environ.get("CAUSALCAST_SEED") or (secrets.randbits(32) if THOROUGH else GATE_SEED))
"""Decides the examples of Hypothesis, the module `random`, the hash seed, and every `Cluster` without a seed."""


def examples(*, gate, full):
    """Return the examples, or their number, for this run of the tests."""
    return full if THOROUGH else gate


def sample(cases, count):
    """Return `count` of a test's cases, with as many values of each parameter as they can have.

    The choice depends on the cases alone. A checksum breaks ties, so that it does not favour the first of each list.
    """
    left = sorted(cases, key=lambda case: zlib.crc32(case.name.encode()))
    values = {case: _values_of(case) for case in left}
    covered = set()
    chosen = []
    while left and len(chosen) < count:
        best = max(left, key=lambda case: len(values[case] - covered))
        left.remove(best)
        chosen.append(best)
        covered |= values[best]
    return chosen


def _values_of(case):
    return {(name, repr(value)) for name, value in case.callspec.params.items()}
