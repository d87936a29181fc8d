"""Processes of `tcb` that share the pasts of messages do exactly what they do alone."""

import random
from typing import Any

import pytest

from causalcast.lab.metrics import probe
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import prepare
from causalcast.model import Delivered
from causalcast.protocols import STACKS
from causalcast.simulation import Broadcasts, Network, Publications, Simulator, Uniform, process_names
from causalcast.simulation.model.distributions import NS_PER_MS
from causalcast.simulation.simulator import shared_tcb as tcb_sharing
from tests.effort import examples

RUNS = examples(gate=15, full=200)


def course(seed: int) -> list[object]:
    """All that is sent and taken in a random run, with the work done until then, and the states at the end."""
    seen: list[object] = []

    class Watched(Simulator):
        def send(self, *arguments: Any) -> None:
            seen.append(arguments)
            super().send(*arguments)

        def log_event(self, host: Any, event: Any) -> None:
            tag = event.message.tag if isinstance(event, Delivered) else getattr(event, "tag", None)
            tcb = host.process.ordering
            seen.append((host.name, self.queue.now, event, tag and (tag.context, tag.counts), tcb.operations))
            if len(seen) % 101 == 0:
                seen.append((tcb.describe(), tcb.words(), tcb.tables(), tcb.unstable, [*map(tcb.pending, self.hosts)]))

    draw = random.Random(seed)
    delay, interval, thinking = (Uniform(0, draw.choice([2, 40, 400]) * NS_PER_MS) for _ in range(3))
    nodes, messages = draw.choice([(3, 140), (5, 20), (5, 20), (13, 3)])  # lanes widen at 128
    plain = Broadcasts(messages, interval, senders=draw.choice([2, None]), burst=draw.choice([1, 1, 3]))
    simulator: Any = Watched(
        STACKS["tcb" if seed % 5 != 1 else draw.choice(["tcb-plumtree", "vcube-tree-tcb"])],
        process_names(nodes),
        plain if seed % 5 else Publications(2, messages, interval),
        network=Network(delay, fifo=seed % 5 == 1 or draw.random() < 0.5),
        thinking=draw.choice([None, thinking]),
        seed=seed,
    )
    simulator.run()
    return seen + [host.process.ordering.snapshot() for host in simulator.hosts.values()]


@pytest.mark.sampled(5)
@pytest.mark.parametrize("seed", range(RUNS))
def test_sharing_changes_nothing(seed: int, limits) -> None:
    limits(FEWEST_MEMBERS=1, TIDY_ROUNDS=seed % 2)
    if seed % 3 == 0:
        limits(tcb_sharing, MOST_DOTS=5 + seed % 40)
    together = course(seed)
    limits(FEWEST_MEMBERS=100)
    for shared, alone in zip(together, course(seed), strict=True):
        assert shared == alone


@pytest.mark.parametrize(("name", "shares"), [("latency", True), ("operations", True), ("cpu", False)])
def test_processes_whose_time_is_measured_share_nothing(name: str, shares: bool) -> None:
    simulator: Any = prepare(RunSpec("tcb", 16, Broadcasts(1)), 1, [probe(name, {})])
    assert {type(host.process.ordering) is tcb_sharing.SharingTCB for host in simulator.hosts.values()} == {shares}
