"""The digest of one simulated run, for tests that compare it with that of another process."""

import hashlib

import msgspec

from causalcast.simulation import NS_PER_MS, Uniform, simulate
from tests.simulation.memory import Memory


def digest(seed: int) -> str:
    sink = Memory()
    simulate("tcb", nodes=5, messages=20, seed=seed, thinking=Uniform(0, 5 * NS_PER_MS), trace=sink)
    return hashlib.sha256(b"\n".join(map(msgspec.json.encode, sink.rows))).hexdigest()
