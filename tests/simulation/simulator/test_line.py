"""A line between two regions has one bandwidth for all senders."""

import random

import pytest

from causalcast.simulation import (
    Broadcasts,
    Capacity,
    Constant,
    InvalidModelError,
    Network,
    Partition,
    Sites,
    simulate,
)
from causalcast.simulation.simulator.line import SharedLine

S = 10**9


def test_bookings_fill_the_earliest_free_nanoseconds():
    for seed in range(200):
        draw = random.Random(seed)
        line = SharedLine(8 * S)  # a byte takes a nanosecond
        busy = set()
        now = 0
        for _ in range(40):
            now += draw.randrange(8)
            time = ready = now + draw.choice((0, draw.randrange(60)))
            size = draw.randrange(1, 12)
            for _ in range(size):
                while time in busy:
                    time += 1
                busy.add(time)
            assert line.book(now, ready, size) == time + 1


@pytest.mark.parametrize(("faults", "waiting_s"), [((), 0), ((Partition((("site0",),), 0, 50 * S),), 50)])
def test_144_megabytes_take_115_seconds_at_10_megabits_also_after_a_partition(faults, waiting_s):
    network = Network(
        Constant(10**6), sites=Sites(2, Constant(10**6)), capacities=(Capacity(("site0", "site1"), 10**7),)
    )
    workload = Broadcasts(1, Constant(10**6), payload_bytes=1_000_000)
    done = simulate("cbcast", nodes=24, workload=workload, network=network, faults=faults)
    assert done.queue.now / S == pytest.approx(waiting_s + 115.2, abs=0.5)


@pytest.mark.parametrize(
    ("ends", "says"),
    [
        ([("site0", "asia")], "'asia', which is no region"),
        ([("site0", "site1"), ("site1", "site0")], "both directions"),
    ],
)
def test_a_capacity_that_cannot_apply_is_refused(ends, says):
    with pytest.raises(InvalidModelError, match=says):
        Network(sites=Sites(2, Constant(1)), capacities=tuple(Capacity(each, 1) for each in ends))
