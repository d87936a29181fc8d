"""The comparison of replicas: it finds what was planted, and nothing else."""

import asyncio
import itertools
import random
from types import SimpleNamespace

import pytest

from causalcast.datatypes.comparing import comparer, comparison
from causalcast.model import EvictedError, NotAMemberError
from tests.datatypes import internals
from tests.datatypes.network import Network
from tests.datatypes.replicas import on_a_loop, replica
from tests.datatypes.rounds import one_round
from tests.datatypes.schedules import SCHEDULES, WRITES, schedule


@pytest.fixture(autouse=True)
def small_bounds(limits):
    limits(comparison, AT_ONCE=2)
    limits(comparison, PART_BYTES=4)
    limits(comparison, MARKS=4096)


@pytest.mark.soak
@pytest.mark.parametrize("kind", WRITES)
def test_no_schedule_raises_a_false_alarm(kind):
    for seed in range(SCHEDULES // 10):
        network, draw = Network(2 + seed % 2), random.Random(seed)
        for member in schedule(network, kind, draw):
            if not member.document.comparison.active:
                member.document.comparison.begin()
            while member.compare() and draw.random() < 0.9:
                pass
            if draw.random() < 0.5:
                network.exchange()
            assert not any(each.document.comparison.differences for each in network.members), f"seed {seed}"
        network.members[0].restart()
        assert not any(one_round(network)), f"seed {seed}"


@pytest.mark.parametrize("kind", WRITES)
def test_a_write_that_one_replica_has_dropped_is_found(kind):
    network = Network(2)
    first, second = network.members
    WRITES[kind][0](first, 1)
    first.map("users")["ann"] = 1
    network.rest()
    assert not any(one_round(network))
    key = next(key for key in second.document.root.plain if key[1:] == "x")
    second.document.root.drop(key)
    assert [{path[0] for path in paths} for paths in one_round(network)] == [{key}] * 2


def test_notes_do_not_pile_up_in_the_history_of_an_idle_replica():
    network = Network(2, history=10)
    first = network.members[0]
    first["x"] = 1
    sizes = [(one_round(network), len(first.rows)) for _ in range(4)]
    assert sizes[1] == sizes[-1]
    token = first.document.timeline.token("")
    first.restart()
    assert (first.value, first.document.timeline.token("")) == ({"x": 1}, token)


@on_a_loop
async def test_a_difference_is_logged_and_shown_until_it_is_mended(caplog, limits, tmp_path):
    limits(comparer, IDLE_S=0.005)
    limits(GATHER_S=0.2)
    async with replica("a", compare_every=0.01) as a, replica("b", a, journal=tmp_path / "b") as b:
        a.map("users").update({"ann": 1, "bob": 2})
        await a.replicated(2)
        written = internals.host_of(a).last_write
        internals.document_of(b).root.open("musers").drop("rbob")
        while not (a.group.status().difference and b.group.status().difference):
            await asyncio.sleep(0.01)
        assert (a.differences, b.differences) == ({"b": [("users", "bob")]}, {"a": [("users", "bob")]})
        assert internals.host_of(a).last_write is written
        assert "a: after the same writes, b differs in 'users/bob'" in caplog.text
        with pytest.raises(NotAMemberError):
            await b.resync("typo")
        await b.resync("a")
        with pytest.raises(EvictedError):
            await anext(b.changes())
        await b.close()
        async with replica("b", a, journal=tmp_path / "b") as again:
            assert again.value == a.value
            while a.group.status().difference:
                await asyncio.sleep(0.01)


@pytest.mark.parametrize("is_idle", [True, False])
@on_a_loop
async def test_a_long_comparison_slows_down_only_while_nothing_is_written(limits, monkeypatch, is_idle):
    # Each step of a round is a slice of its own, and takes 2 ms of CPU.
    clocks = SimpleNamespace(thread_time=itertools.count(0, 0.002).__next__, perf_counter=itertools.count().__next__)
    monkeypatch.setattr(comparer, "time", clocks)
    limits(comparison, AT_ONCE=8)
    clock = asyncio.get_running_loop().time
    async with replica("a") as a, replica("b", a) as b:
        a.map("users").update({f"user{number}": number for number in range(150)})
        await a.replicated(2)
        internals.document_of(b).root.open("musers").drop("ruser7")
        began = clock()
        while not a.differences:
            if not is_idle:
                a["busy"] = clock()
            await asyncio.sleep(0.01)
        assert a.differences == {"b": [("users", "user7")]}
        assert (clock() - began > 2 * comparer.COMPARE_S) == is_idle
