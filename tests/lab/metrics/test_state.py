"""The probe `state` finds data wherever a protocol keeps it, and none of the simulator's."""

from array import array
from collections import deque
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from causalcast.lab.metrics.state import State, size_of
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import prepare
from causalcast.protocols.ordering.unordered import PlainMessage
from causalcast.simulation import Broadcasts
from causalcast.simulation.simulator.shared_tcb import FEWEST_MEMBERS


class Slotted:
    __slots__ = ("__private", "unset")

    def __init__(self, data):
        self.__private = data

    def method(self):
        return self.__private


@pytest.mark.parametrize(
    "keeping",
    [
        lambda data: [data, data],
        lambda data: {data: 1},
        lambda data: deque([{(data,)}]),
        lambda data: SimpleNamespace(kept=data),
        lambda data: PlainMessage("p0", 1, data),
        lambda data: Slotted(data).method,
        lambda data: partial(print, end=data),
        lambda data: lambda: data,
        lambda data: array("B", data),
        lambda data: np.frombuffer(data, np.uint8),
        lambda data: int.from_bytes(b"\1" + data),
    ],
)
def test_a_payload_counts_once_wherever_it_is_kept(keeping):
    assert size_of(keeping(bytes(8_000))) - size_of(keeping(bytes(8))) == 7_992


def test_numbers_names_and_references_are_one_word_each_and_cycles_end():
    counts = {"p0": 1, "p1": 2.5}
    counts["self"] = counts
    assert size_of(counts) == 7 * 8


def test_the_simulator_is_not_counted():
    simulator = prepare(RunSpec("cbcast", 3), 1)
    before = size_of(simulator.hosts["p0"].process)
    simulator.ballast = bytes(10**6)
    assert size_of(simulator.hosts["p0"].process) == before < 10**4


def test_members_that_are_weighed_share_no_table():
    def ordering(every_ms):
        simulator = prepare(RunSpec("tcb", FEWEST_MEMBERS, Broadcasts(1)), 1, [State(every_ms)])
        return type(simulator.hosts[simulator.members.names[0]].process.ordering).__name__

    assert (ordering(0), ordering(1)) == ("SharingTCB", "TCB")
