"""A clock in blocks is the clock in one piece, and leads to the same result, where logs contradict each other too."""

import random
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from causalcast.audit.broadcasts.causality import blocks
from causalcast.audit.broadcasts.logs.bundles import bundle
from causalcast.audit.broadcasts.stages import judge
from causalcast.audit.engine import depot
from causalcast.audit.engine.base import LocalEngine
from causalcast.audit.reading.quarantine import NO_BAD_ROWS
from harness.limits import set_limits
from tests.audit.agreement import Row, history, spoil
from tests.audit.local import table
from tests.audit.random_traces import trace
from tests.effort import examples


def deliveries_first(rng: random.Random, rows: list[Row]) -> list[Row]:
    """Move some broadcasts to the end of their logs, behind deliveries that depend on them."""
    found = []
    for process in sorted({row["process"] for row in rows}):
        log = [row for row in rows if row["process"] == process]
        start = rng.randint(0, len(log) // 2)
        log.sort(key=lambda row: (row["event"] == "broadcast" and row["seq"] > start, row["seq"]))
        found += [row | {"seq": seq} for seq, row in enumerate(log, 1)]
    return found


@pytest.mark.soak
def test_blocks_of_any_width_give_the_same_clock_and_result(tmp_path: Path) -> None:
    cycles = 0
    for seed in range(examples(gate=40, full=200)):
        rng = random.Random(seed)
        rows, crashed = rng.choice((trace, history))(seed)
        rows = (rows, spoil(rng, rows), deliveries_first(rng, rows))[seed % 3]
        whole = judge(bundle(table(rows)), crashed=crashed)
        with pytest.MonkeyPatch.context() as patch:
            limits = partial(set_limits, assign=patch.setattr)
            limits(MANY_ORIGINS=1)
            limits(depot, SMALL=0)
            limits(blocks, LARGE=0, BLOCK=rng.randint(1, 40), SPARSE=rng.choice((0, 8)))
            spread = judge(bundle(table(rows)), LocalEngine(folder=rng.choice((None, tmp_path))), crashed=crashed)

        for name, topic in spread.known.clock.topics.items():
            if topic.messages:
                assert isinstance(topic.past, blocks.BlockedPast)
                assert np.array_equal(topic.past[:], whole.known.clock.topics[name].past), seed
        one, other = (j.result(j.collect(j.known.findings), NO_BAD_ROWS, frozenset(), ()) for j in (whole, spread))
        assert one == other, seed
        cycles += any("contradict" in finding.detail for finding in one.findings)
    assert cycles >= 5
