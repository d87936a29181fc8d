"""Which evidence lets a bus take a missing member for terminated, and for how long it remembers that member."""

import time
from types import SimpleNamespace

import pytest

from causalcast import MembershipChanged
from causalcast.runtime.bus.missing_members import LONG_EVICTED_S, MAX_MISSING, MissingMembers
from causalcast.runtime.limits import MISSED_S
from tests.runtime.bus.scripted_member import Peer, ScriptedMember, address

ENDED = True, True
PROBABLY_ENDED = False, True
UNKNOWN = False, False
"""Whether `flush` returns, and whether `close` only logs."""


class Observer:
    """The `MissingMembers` of one bus, with the events that change its member."""

    def __init__(self, monkeypatch):
        self.now = 1000.0
        monkeypatch.setattr(time, "monotonic", lambda: self.now)
        self.member = ScriptedMember()
        self.missing_members = MissingMembers()
        self.terminated = set()

    def note(self, **fields):
        self.missing_members.note(MembershipChanged(**fields), self.member)

    def join(self, *names, at=None):
        self.member.others |= {name: Peer(address(at or name)) for name in names}
        self.note(joined=names)

    def silence(self, *names):
        for name in names:
            self.member.disconnect(name)
        self.note(silent=names)

    def remove(self, field, *names):
        for name in names:
            del self.member.others[name]
        self.note(**{field: names})

    def lose(self, *names):
        self.silence(*names)
        self.remove("evicted", *names)

    def refuses(self, where):
        self.member.probed.append(where)
        return where in self.member.refusing

    def verdicts(self):
        arguments = self.member, SimpleNamespace(refuses=self.refuses), self.terminated.__contains__
        return self.missing_members.have_all_ended(*arguments), self.missing_members.seem_to_have_ended(*arguments)

    def missed(self):
        """Return whom the bus would name if it were the last to close."""
        for name in self.member.reachable():
            self.member.others[name].is_leaving = True
        return self.missing_members.watch_close(self.member, waits=True)()


@pytest.fixture
def bus(monkeypatch):
    return Observer(monkeypatch)


@pytest.mark.parametrize("evidence", ["none", "refusal", "free slot"])
@pytest.mark.parametrize(
    ("fate", "without_evidence", "with_refusal"),
    [
        ("connected", UNKNOWN, UNKNOWN),
        ("silent", UNKNOWN, PROBABLY_ENDED),
        ("left", ENDED, ENDED),
        ("evicted", UNKNOWN, ENDED),
        ("long evicted", PROBABLY_ENDED, ENDED),
        ("evicted and still counted", UNKNOWN, ENDED),
        ("long evicted and still counted", PROBABLY_ENDED, ENDED),
        ("in a second group", UNKNOWN, ENDED),
    ],
)
def test_each_kind_of_evidence_counts_as_the_table_says(bus, fate, evidence, without_evidence, with_refusal):
    bus.join("b")
    evicted_s = LONG_EVICTED_S + (1 if fate.startswith("long") else -1)
    if fate != "connected":
        bus.silence("b")
    if fate.endswith("still counted"):
        bus.member.others["b"].evicted_s = evicted_s
    elif fate.endswith("evicted"):
        bus.remove("evicted", "b")
        bus.now += evicted_s
    elif fate in ("left", "in a second group"):
        bus.remove("left", "b")
        bus.member.split_off = {} if fate == "left" else {"b": address("b")}
    bus.member.refusing = {address("b")} if evidence == "refusal" else set()
    bus.terminated = {"b"} if evidence == "free slot" else set()
    expected = {"none": without_evidence, "refusal": with_refusal, "free slot": ENDED}[evidence]
    assert bus.verdicts() == (UNKNOWN if fate == "connected" else expected)


def test_each_unreached_seed_must_refuse_and_all_are_probed_at_once(bus):
    seeds = [address("b"), address("c")]
    bus.member.unreached_seeds = dict.fromkeys(seeds, False)
    for seed in seeds:
        bus.member.probed.clear()
        assert bus.verdicts() == UNKNOWN
        assert set(bus.member.probed) == set(seeds)
        bus.member.refusing.add(seed)
    assert bus.verdicts() == ENDED


def test_flush_waits_for_a_change_of_members_that_the_bus_has_not_read_yet(bus):
    bus.member.queue = [object()]
    assert bus.verdicts() == ENDED
    bus.member.queue.append(MembershipChanged(evicted=("b",)))
    assert bus.verdicts() == PROBABLY_ENDED


@pytest.mark.parametrize(("heir", "verdicts"), [("peer", ENDED), ("this bus", ENDED), ("nobody", UNKNOWN)])
def test_an_evicted_member_has_ended_once_another_listens_at_its_address(bus, heir, verdicts):
    bus.join("b", at="a" if heir == "this bus" else "b")
    bus.lose("b")
    bus.join("c", at="b" if heir == "peer" else "c")
    bus.remove("left", "c")
    assert bus.verdicts() == verdicts


def test_two_unknown_addresses_are_not_the_same_address(bus):
    bus.member.others = {"b": Peer(None), "c": Peer(None)}
    bus.lose("b")
    assert bus.missed() == {"b"}


@pytest.mark.parametrize("sign", ["joined", "back", "left", "heard"])
@pytest.mark.parametrize("is_evicted_first", [False, True])
def test_a_member_is_not_missed_once_its_successor_has_shown_itself(bus, sign, is_evicted_first):
    successor = "b+89abcdef"
    bus.join("b+01234567", at="b")
    bus.silence("b+01234567")
    if is_evicted_first:
        bus.remove("evicted", "b+01234567")
    if sign == "heard":
        bus.member.others[successor] = Peer(address("elsewhere"))
        bus.note()
        del bus.member.others[successor]
    else:
        bus.note(**{sign: (successor,)})
    if not is_evicted_first:
        bus.remove("evicted", "b+01234567")
    assert bus.missed() == set()


@pytest.mark.parametrize(
    ("lost", "kept", "after_s", "is_missed"),
    [
        ("b", "x", MISSED_S - 1, True),
        ("b", "x", MISSED_S + 1, False),
        ("b", "", MISSED_S + 1, True),
        ("bc", "x", MISSED_S + 1, True),
        ("bc", "xy", MISSED_S + 1, False),
    ],
)
def test_only_the_larger_side_takes_evicted_members_for_dead_in_the_end(bus, lost, kept, after_s, is_missed):
    bus.join(*lost, *kept)
    bus.lose(*lost)
    bus.now += after_s
    bus.remove("left", *kept)
    assert bus.missed() == (set(lost) if is_missed else set())


def test_a_repeated_eviction_does_not_bring_back_a_member_that_was_taken_for_dead(bus):
    bus.join("b", "x")
    bus.lose("b")
    bus.now += MISSED_S + 1
    bus.note(evicted=("b",))
    assert bus.missed() == set()


@pytest.mark.parametrize("is_together", [False, True])
def test_only_the_latest_absentees_are_remembered(bus, is_together):
    names = [f"m{number}" for number in range(MAX_MISSING + 3)]
    bus.join(*names)
    for some in [names] if is_together else ([name] for name in names):
        bus.member.others |= {name: Peer(None, "silent") for name in names if name in bus.member.others}
        bus.lose(*some)
    assert bus.missed() == set(names[3:])


def test_the_last_bus_names_the_silent_the_second_group_and_the_seeds_that_may_run(bus):
    bus.join("b")
    bus.silence("b")
    bus.member.split_off = {"c": address("c")}
    bus.member.unreached_seeds = {address("hangs"): False, address("refuses"): True}
    assert bus.missed() == {"b", "c", "hangs:7400"}


@pytest.mark.parametrize(
    ("peers", "waits", "missed"),
    [
        (["answers"], True, ""),
        (["leaves"], True, "b"),
        (["hangs"], True, "bx"),
        (["hangs"], False, ""),
        (["hangs", "answers"], True, ""),
        (["hangs", "leaves"], True, "bx"),
    ],
    ids=str,
)
def test_a_bus_is_the_last_unless_a_member_that_stays_answers_its_close(bus, peers, waits, missed):
    bus.join("b", *"xy"[: len(peers)])
    bus.silence("b")
    missed_by_last = bus.missing_members.watch_close(bus.member, waits=waits)
    bus.now += 2
    for name, conduct in zip("xy", peers, strict=False):
        bus.member.others[name].is_leaving = conduct == "leaves"
        bus.member.others[name].answers_in_s = 1 if conduct == "answers" else 3
    assert missed_by_last() == set(missed)


@pytest.mark.parametrize("has_backlog", [False, True])
@pytest.mark.parametrize("heard_s", [None, 5, 15])
def test_a_member_that_has_joined_during_the_partition_without_a_backlog_forwards_nothing(bus, heard_s, has_backlog):
    bus.member.gives_joiners_its_backlog = has_backlog
    bus.join("b", "c")
    bus.now += 100
    bus.join("x+01234567", at="x")
    bus.now += 10
    bus.silence("b", "c")
    bus.member.others["b"].heard_s = heard_s
    is_last = heard_s == 15 and not has_backlog
    assert bus.missing_members.watch_close(bus.member, waits=True)() == ({"b", "c"} if is_last else set())
