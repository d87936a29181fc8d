"""When a member calls its seeds, which second groups it takes for related, and when it yields to one."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import causalcast
from causalcast.runtime.hosts.tcb import split_brain as module
from causalcast.runtime.hosts.tcb.split_brain import SplitBrainResolver
from causalcast.runtime.journal.inputs import RemovalNoticed
from causalcast.runtime.links.rpc import GroupStanding
from causalcast.runtime.transport.address import Address
from causalcast.testing import Cluster
from tests.runtime.internals import host_of

SEED = Address("seed", 7400)
REPLACEABLE = 4
"""The incarnation of a member that has a `join` list, and neither a journal nor a state."""


class Member:
    """The `SplitBrainResolver` of `m`, whose group has the connected `fellows`, and no journal."""

    def __init__(self, fellows="", *, holds_a_seed=False, is_bus=False, send_only=False):
        self.calls = 0
        settings = SimpleNamespace(contacts=[SEED], peers={}, takes="apply", send_only=send_only, policy=Mock())
        self.host = host = Mock(settings=settings, membership=Mock(is_member=True, has_stored_writes=False))
        host.name = "m"
        host.liveness.needs_no_majority = is_bus
        host.protocol.active_members.return_value = [*fellows]
        host.protocol.delivered.return_value = 0
        mesh = host.mesh
        mesh.me = SimpleNamespace(roster="own", incarnation=REPLACEABLE)
        mesh.book.incarnation.return_value = REPLACEABLE
        mesh.links = {name: SimpleNamespace(connected=True) for name in fellows}
        mesh.is_connected = mesh.links.__contains__
        mesh.address_of.return_value = None
        mesh.spawn = asyncio.create_task
        mesh.book.all.return_value = [SimpleNamespace(name="former+1f0c9a3e")]
        mesh.foreign_seeds.is_listed.return_value = False
        self.split_brain = SplitBrainResolver(host, holds_a_seed=lambda: holds_a_seed, ask_seeds=self._call)

    def _call(self):
        self.calls += 1

    @property
    def has_yielded(self):
        return RemovalNoticed in [type(call.args[0]) for call in self.host.perform.call_args_list]

    async def calls_within(self, seconds):
        before = self.calls
        self.split_brain.tick()
        await asyncio.sleep(seconds)
        return self.calls - before


def answer(heard=5, *, identity="x", join_list=(str(SEED),), state="apply", namesake=None, group_id="other"):
    standing = GroupStanding(group_id, True, heard, join_list)
    fields = {"group_id": group_id, "incarnation": 2, "knows": False, "stage": "member"}
    return SimpleNamespace(identity=identity, standing=standing, state=state, namesake=namesake, **fields)


@pytest.fixture
def run():
    with Cluster(1) as cluster:
        yield lambda work: cluster.run(work, 1000)


@pytest.mark.parametrize(("journals", "may_give_way"), [("", True), ("a", False), ("b", False)])
def test_a_group_may_yield_only_if_no_member_has_a_journal(run, tmp_path, journals, may_give_way):
    def member(name):
        journal = tmp_path / name if name in journals else None
        return causalcast.open(name, listen=f"{name}:7400", join=["a:7400"], journal=journal)

    async def main():
        async with member("a") as a, member("b") as b:
            for group in (a, b):
                standing = host_of(group).forks.split_brain.standing()
                assert (standing.may_give_way, standing.heard) == (may_give_way, 2)

    run(main())


@pytest.mark.parametrize(("fellows", "holds_a_seed", "calls"), [("z", False, 3), ("az", False, 0), ("z", True, 0)])
def test_the_smallest_name_keeps_calling_while_no_member_is_at_a_seed(run, fellows, holds_a_seed, calls):
    assert run(Member(fellows, holds_a_seed=holds_a_seed).calls_within(2.5 * module.SEED_CALL_S)) == calls


def test_any_member_that_has_beaten_a_group_at_a_seed_calls_back_and_vouches_for_a_while(run):
    member = Member("az")
    for _ in range(2):
        run(asyncio.sleep(module.CALL_BACK_S))
        run(member.split_brain.answered(SEED, answer(1), is_seed=True))
    assert not member.has_yielded
    standing = member.split_brain.standing_for(SEED)
    assert (standing.related, bool(standing.awaited)) == (("other",), True)
    assert run(member.calls_within(module.CALL_BACK_S + module.DISPUTE_S)) > 1
    assert run(member.calls_within(2 * module.SEED_CALL_S)) == 0
    assert member.split_brain.standing_for(SEED).related == ()


@pytest.mark.parametrize(
    ("says", "send_only", "yields"),
    [
        ({}, False, True),
        ({"heard": 1}, False, False),
        ({"state": ""}, False, False),
        ({"state": ""}, True, True),
        ({"join_list": ("elsewhere:7400",)}, False, False),
        ({"join_list": (), "identity": "former+00000001"}, False, True),
        ({"join_list": ()}, False, False),
        ({"namesake": "m"}, False, False),
        ({"identity": "z"}, False, False),
    ],
)
def test_a_member_yields_only_to_a_larger_related_group_that_can_admit_it(run, says, send_only, yields):
    member = Member("z", send_only=send_only)
    run(member.split_brain.answered(SEED, answer(**says), is_seed=True))
    assert member.has_yielded == yields
    assert all("to join the group of" in call.args[0].outdated for call in member.host.perform.call_args_list)
    assert member.split_brain.has_duplicate_name == ("namesake" in says)
    assert ("another process runs as m in the group of x," in member.split_brain.conflict) == ("namesake" in says)


def test_a_conflict_ends_when_the_other_group_falls_silent(run):
    member = Member("a")
    member.split_brain.met("x", SEED)
    for is_reported in (True, True, False):
        member.split_brain.tick()
        assert ("x belongs to another group" in member.split_brain.conflict) == is_reported
        run(asyncio.sleep(0.6 * module.DISPUTE_S))


def test_only_the_latest_callers_are_remembered(run):
    member = Member()
    addresses = [Address(f"host{number}", 7400) for number in range(module.SEARCHED_ADDRESSES + 2)]
    for address in addresses:
        member.split_brain.called_by(address, answer().standing)
    assert (member.split_brain.take_callers(), member.split_brain.take_callers()) == (addresses[2:], [])


@pytest.mark.parametrize(
    ("is_bus", "says", "changes_group", "yields"),
    [
        (True, {}, False, True),
        (True, {"join_list": (), "identity": "former+00000001"}, False, True),
        (True, {"join_list": ("elsewhere:7400",), "identity": "former+00000001"}, False, False),
        (True, {"state": ""}, False, False),
        (True, {}, True, False),
        (False, {}, False, False),
    ],
)
def test_a_bus_joins_a_beaten_group_that_stays_at_its_own_seed(run, is_bus, says, changes_group, yields):
    member = Member("az", is_bus=is_bus)
    member.split_brain.told_of(SEED, "other0")
    for number in range(3):
        assert not member.has_yielded
        group_id = f"other{number * changes_group}"
        run(member.split_brain.answered(SEED, answer(1, group_id=group_id, **says), is_seed=True))
        run(asyncio.sleep(0.6 * module.SPLIT_BRAIN_S))
    assert member.has_yielded == yields


@pytest.mark.parametrize("is_bus", [False, True])
def test_only_a_bus_promises_to_join_a_seed_that_cannot_dial_it(run, is_bus):
    member = Member("z", is_bus=is_bus)
    assert run(member.split_brain.join_loser(SEED, answer(1))) == member.has_yielded == is_bus


@pytest.mark.parametrize(
    ("is_bus", "heard", "bus_rank", "yields"),
    [(True, 2, "a", False), (True, 4, "a", True), (True, 1, "", True), (False, 4, "a", False), (False, 4, "", False)],
)
def test_of_two_sides_that_have_evicted_each_other_the_smaller_bus_yields(run, is_bus, heard, bus_rank, yields):
    member = Member("yz", is_bus=is_bus)
    other = answer()
    other.standing = GroupStanding("own", True, heard, (), bus_rank=bus_rank)
    needs_no_operator = run(member.split_brain.settle(SEED, other))
    assert (member.has_yielded, needs_no_operator) == (yields, bool(is_bus or bus_rank))
    assert member.split_brain.outnumbers(other) == bool(is_bus and bus_rank and not yields)
