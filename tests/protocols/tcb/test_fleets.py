"""`tcb-dynamic` and its judge of forks under random schedules, and the small cases that those have shown to matter."""

import random
from collections import Counter
from itertools import permutations
from unittest.mock import Mock

import msgspec
import pytest
from msgspec.structs import replace

from causalcast.protocols.tcb import forks
from causalcast.protocols.tcb.delivery.repair import DotRepair
from causalcast.protocols.tcb.forks import ForkVerdict
from causalcast.protocols.tcb.snapshots.snapshot import decode_state, encode_state
from causalcast.protocols.tcb.state import backlog
from causalcast.protocols.tcb.wire.digests import DigestHistory, digest_of, first_divergence
from causalcast.protocols.tcb.wire.messages import DottedMessage
from causalcast.simulation.world.steps import JoinStep, Receive, Restart, Suspect
from tests.protocols import internals
from tests.protocols.internals import CHECK_DIGEST, CHECK_EARLIER_CLAIMS
from tests.protocols.tcb.fleet import KINDS, BrokenError, Fleet, Machine
from tests.protocols.tcb.worlds import CHURN, SEEDS, Drawn, crash_having_told, judged, state, through, world


def set_pages(limits, seed):
    """Every other run has tiny pages."""
    weight = 2 * backlog.DOT_WEIGHT if seed % 2 else 2**21
    limits(backlog, PAGE_WEIGHT=weight, MARKS=1, MARKS_WHILE_ABSENT=1)
    limits(SUPPLY_WEIGHT=weight, PAGES_AT_ONCE=1)


@pytest.mark.parametrize("kind", KINDS)
def test_members_end_equal_or_alarmed_and_lose_nothing_unseen(kind, limits):
    seen = Counter()
    for seed in SEEDS:
        set_pages(limits, seed)
        try:
            seen.update(Fleet(kind, seed).run())
        except Exception as error:
            error.add_note(f"Fleet({kind!r}, {seed}, print).run()")
            raise
    print(kind, len(SEEDS), "runs:", dict(seen))
    assert bool(seen["copies"]) == bool(seen["listed"]) == (kind != "calm")


def without_finding(**nothing):
    examine = forks.examine
    return forks, "examine", lambda *arguments: replace(examine(*arguments), **nothing)


RULES = {
    "digests": (*CHECK_DIGEST, staticmethod(lambda *_: True)),
    "nobody takes back their word": (*CHECK_EARLIER_CLAIMS, lambda *_: True),
    "runs": (DigestHistory, "begin_run", lambda *_, **__: None),
    "the numbers of links": (Machine, "is_behind", lambda *_: False),
    "stable data has a veto": without_finding(lacks=()),
    "who holds what was discarded gives way": without_finding(discarded=False),
    "the newer run gives way": without_finding(newer=False),
}
BREAKS = {
    "digests": (14, "delivered on another past"),
    "nobody takes back their word": (179, "delivered on another past"),
    "runs": (8, "dropped in silence"),
    "the numbers of links": (49, "different in silence"),
    "stable data has a veto": (10, "dropped in silence"),
    "who holds what was discarded gives way": (139, "given up unasked"),
    "the newer run gives way": (50, "different in silence|never come to rest"),
}
"""Without each rule: a seed that breaks a check, and how."""


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_is_needed(rule, monkeypatch, limits):
    monkeypatch.setattr(*RULES[rule])
    first, message = BREAKS[rule]
    with pytest.raises(BrokenError, match=message):  # noqa: PT012 - the first seed does it, until the schedules change
        for seed in range(first, first + 2000):
            set_pages(limits, seed)
            Fleet("clones", seed).run()


# ---------------------------------------------------------------------- without a rollback


def stripped(value):
    """`value` as it is once a release without digests has read it and written it again."""
    if isinstance(value, msgspec.Struct):
        fields = {name: stripped(getattr(value, name)) for name in value.__struct_fields__}
        for name in {"pages", "stored"} & fields.keys():
            if isinstance(fields[name], dict):
                fields[name] = {number: stripped_page(page) for number, page in fields[name].items()}
        new = {"digest": 0, "run": 0, "history": None}
        return replace(value, **fields | {name: new[name] for name in new.keys() & fields.keys()})
    return type(value)(map(stripped, value)) if type(value) in (tuple, list) else value


def stripped_page(page):
    return msgspec.msgpack.encode(stripped(msgspec.msgpack.decode(page, type=backlog.PageContents)))


class Watched(Drawn):
    """A drawn run in which members restart, park each other, and examine summaries of any age.

    With `old`, some are of a release without digests until they are upgraded.
    """

    def __init__(self, seed, *, old, **churn):
        super().__init__(seed, **churn)
        self.chance, self.summaries, self.examined = random.Random(seed), [], 0
        self.old = {name for name in self.run.roster if old and self.chance.random() < 0.5}
        self.look = self.disturb
        self.send = internals.intercept_sends(self.run, self.carry)

    def carry(self, sender, destinations, message):
        for name in destinations:
            self.send(sender, [name], stripped(message) if {sender, name} & self.old else message)

    def membership(self, name):
        return self.run.processes[name].membership

    def tables(self, name):
        return self.membership(name).members, self.membership(name).ledger

    def disturb(self, run):
        chance = self.chance
        members = [name for name in self.alive() if state(run, name) == "member"]
        if len(members) < 2 or chance.random() < 0.8:
            return
        one, other = chance.sample(members, 2)
        if self.todo and chance.random() < 0.3:
            self.membership(one).repair.park(other)
        if self.todo and chance.random() < 0.3:
            self.restart(one)
        if one not in self.old:
            self.summaries.append((other, forks.summary(*self.tables(one), other, run.roster)))
        for reader, summary in self.summaries[-1:] + chance.sample(self.summaries, min(2, len(self.summaries))):
            if reader in members and reader not in self.old:
                self.check(reader, summary)

    def restart(self, name):
        assert name in self.old or not self.membership(name).ordering.ledger.history.mismatches
        self.run.do(Restart(name))
        ordering = self.membership(name).ordering
        if name in self.old:
            self.old.remove(name)
            process = self.run.processes[name]
            whole = msgspec.msgpack.decode(process.snapshot())
            whole[0] = encode_state(stripped(decode_state(ordering.snapshot())))
            process = self.run.stack.recover(
                self.run.ports[name], self.membership(name).roster, msgspec.msgpack.encode(whole)
            )
            self.run.processes[name], ordering = process, process.ordering
        ordering.ledger.history.begin_run(name, len(self.run.schedule))

    def check(self, reader, summary):
        found = forks.examine(*self.tables(reader), summary)
        assert not found.is_forked, (reader, summary, found)
        # A member that is suspected is out, and so may be those that have joined through it.
        out = {step.peer for step in self.run.schedule if isinstance(step, Suspect)} | self.run.crashed
        for step in self.run.schedule:
            if isinstance(step, JoinStep) and step.contact in out:
                out.add(step.process)
        if not {reader, summary.name} & out:
            self.examined += 1
            assert not any((found.evicted, found.lacks, found.discarded)), (reader, summary, found)


@pytest.mark.parametrize("old", [False, True], ids=["all new", "beside a release without digests"])
@pytest.mark.parametrize("churn", CHURN)
def test_without_a_rollback_nobody_objects_and_all_agree(churn, old, limits):
    examined = 0
    for seed in range(len(SEEDS) // 4):
        set_pages(limits, seed + seed // 2)
        watched = Watched(seed, old=old, **CHURN[churn])
        try:
            run = watched.all()
            judged(run)
            for name in set(run.roster) - watched.old:
                assert not watched.membership(name).ordering.ledger.history.mismatches, name
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        examined += watched.examined
    assert examined


# ---------------------------------------------------------------------- small cases


def test_a_run_never_cancels_a_difference_in_the_content():
    digests = [digest_of(b"%d" % number, 7, run) for number in range(100) for run in range(40)]
    assert len(set(digests)) == len(digests)


def test_a_run_that_a_release_without_digests_has_dropped_is_taken_for_no_fork():
    dots = [DottedMessage("a", counter, (), b"", digest=1, run=run) for counter, run in ((1, 5), (2, 6))]
    direct = Machine("b", "b", "abc").process.ordering.ledger.history
    relayed = Machine("c", "c", "abc").process.ordering.ledger.history
    for history, second in ((direct, dots[1]), (relayed, replace(dots[1], digest=0, run=0))):
        history.delivered("a", dots[0])
        history.delivered("a", second)
    assert not first_divergence(direct.runs["a"], relayed.runs["a"], 2)


def test_a_contact_admits_while_it_evicts_a_member_whose_join_it_lacks():
    run = world("ann bob cat", "dan eve")
    run.do(JoinStep("dan", "ann"))
    through(run, "dan", "ann")
    through(run, "ann", "bob")
    run.do(Suspect("bob", "dan"))
    through(run, "bob", "cat")
    run.do(JoinStep("eve", "cat"))
    run.do(Receive("eve", "cat"))
    through(run, "cat", "eve")
    assert state(run, "eve") == "installed"
    judged(run)
    assert state(run, "eve") == "member"


def test_the_eviction_of_a_member_whose_join_is_lost_ends():
    run = world("ann bob cat eve", "dan")
    run.do(JoinStep("dan", "cat"))
    through(run, "dan", "cat")
    through(run, "cat", "bob")
    run.do(Suspect("bob", "dan"))
    through(run, "bob", "ann")
    for name in ("bob", "cat", "dan"):
        crash_having_told(run, name, {})
    for name in ("bob", "cat"):
        run.do(Suspect("ann", name))
    judged(run)


def test_a_joiner_speaks_to_a_member_whose_welcome_the_link_has_skipped():
    run = world("ann bob cat", "dan")
    run.do(JoinStep("dan", "ann"))
    for link in (("dan", "ann"), ("ann", "dan"), ("ann", "bob")):
        through(run, *link)
    run.in_flight["bob", "dan"].clear()
    run.settle()
    run.broadcast("ann")
    judged(run)


def cloned(names):
    """A fleet, its machines, and a clone of the last one."""
    fleet = Fleet("clones", 0, names=names)
    fleet.put("clone", fleet.at[names[-1]].image())
    return fleet, *fleet.at.values()


def test_a_waiting_dot_of_another_history_does_not_keep_out_the_right_one():
    fleet, a, b, c, d, clone = cloned("abcd")
    fleet.write(c)
    fleet.carry(c, clone)
    fleet.take(clone)
    for writer, reader in ((clone, a), (d, b)):
        fleet.write(writer)
        fleet.carry(writer, reader)
    fleet.take(b)
    fleet.write(b)
    for _ in range(2):
        fleet.carry(b, a)
        fleet.work(a)
        fleet.carry(a, b)
    fleet.carry(b, a)
    fleet.take(a)
    assert a.data == b.data


def test_all_may_be_asked_again_after_each_refused_dot_but_not_after_its_repetition(monkeypatch):
    """The refused dot may have kept out the right one. But a repetition must not keep the repair going for ever."""
    fleet, a, b, _ = cloned("ab")
    monkeypatch.setattr(DotRepair, "ask_again", ask_again := Mock())
    for counter in (1, 2):
        fleet.write(b)
        right, _ = next(b.protocol.unstable_messages({"b": counter - 1}))
        for _ in range(2):
            a.process.receive("b", replace(right, payload=b"of another history"))
            assert ask_again.call_count == counter
        fleet.carry(b, a)
        assert a.protocol.delivered("b") == counter


def test_a_leave_ends_the_wait_for_what_its_origin_sent_in_another_history():
    fleet, a, b, c, clone = cloned("abc")
    fleet.write(b)
    fleet.carry(b, clone)
    fleet.take(clone)
    fleet.write(clone)
    a.process.receive("c", next(clone.protocol.unstable_messages({"b": 1, "c": 0}))[0])
    c.process.leave()
    fleet.carry(c, a)
    assert a.process.pending("c") == 0
    del fleet.at["clone"]
    fleet.leavers.add("c")
    fleet.heal()
    assert list(a.protocol.known) == ["b"]


def test_members_that_both_have_forgotten_a_third_still_compare_its_messages():
    fleet, a, b, c, _ = cloned("abc")
    fleet.write(c)
    fleet.carry(c, a)
    for one, other in permutations((a, b)):
        for name in ("c", other.name):
            one.process.suspect(name)
        fleet.work(one)
        assert not one.protocol.known
    theirs = b.findings(a)
    assert theirs.lacks == ("c",)
    gaps = a.protocol.given_up((b.protocol.summary("a"), theirs))
    assert [(gap.origin, gap.first, gap.last) for gap in gaps] == [("c", 1, 1)]


def test_members_that_have_never_heard_of_each_other_do_not_agree():
    fleet, a, clone = cloned("a")
    one, other = fleet.admit("x", "x", a), fleet.admit("y", "y", clone)
    for each in (one, other):
        each.process.suspect("a")
        fleet.write(each)
        fleet.work(each)
    assert fleet.judge(one, other) is ForkVerdict.CONFLICT


def test_a_copy_has_the_refusals_of_its_donor_and_so_takes_its_side():
    fleet, a, b, clone = cloned("ab")
    fleet.write(a)
    fleet.carry(a, b)
    fleet.work(b)
    fleet.carry(b, a)
    fleet.write(clone)
    a.process.receive("b", next(clone.protocol.unstable_messages({"b": 0}))[0])
    copy = fleet.admit("copy", "copy", a)
    assert clone.findings(a).newer
    assert clone.findings(copy).newer
