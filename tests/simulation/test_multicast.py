"""Partial replication under the explorer: every schedule of three members, and each rule is needed in one of them.

Links keep order and applications are prompt. No timer comes due unless a case says so, which leaves out phantoms and
so live stability. `make test-thorough` adds the larger cases.
"""

import pytest
from msgspec.structs import replace

from causalcast.protocols.tcb.multicast.holders import GOING, Holders
from causalcast.protocols.tcb.multicast.layer import Multicast
from causalcast.protocols.tcb.multicast.wants import Wants
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world.properties import own_tables
from causalcast.simulation.world.steps import Broadcast, CrashStep, Subscribe, Suspect, Unsubscribe
from tests.protocols import internals
from tests.protocols.tcb.holders import STACK, stack_with

STEPS = {
    "send": lambda name, topic: Broadcast(name, topic=topic),
    "hold": Subscribe,
    "drop": Unsubscribe,
    "evict": Suspect,
    "crash": CrashStep,
}


def leftovers(process):
    holders = process.multicast.holders
    lost = [topic for topic in holders.roles if not holders.of(topic) and not process.membership.members.final_counts]
    return {**own_tables(process), "topics that were dropped by all": len(lost)}


def case(holders, *scripts, timers=0, fifo=True, **more):
    """A script for each of p0, p1 and so on, such as "send eu; evict p1; crash"."""
    told = {
        f"p{place}": tuple(
            STEPS[word](f"p{place}", *rest) for word, *rest in filter(None, map(str.split, script.split(";")))
        )
        for place, script in enumerate(scripts)
    }
    properties = STACK.promises if timers is None else STACK.promises - {"P6"}
    settings = {"prompt": Promptness.ALL, "lossy_crashes": True, "sizes": leftovers, "properties": properties, **more}
    return Case(stack_with(**holders), tuple(told), 0, fifo=fifo, scripts=told, timers=timers, **settings)


TWO = {"eu": "p0 p1", "us": "p1 p2"}
CASES = {
    "two topics and a crash": case(TWO, "send eu; crash", "", "send us; evict p0"),
    "one recipient has what another lacks": case(TWO, "send @p1,p2; crash", "evict p0", ""),
    "an effect outlives its cause": case({"eu": "p0 p1"}, "send eu; send eu; crash", "evict p0", fifo=False),
    "a new holder": case({"eu": "p0"}, "", "hold eu", "send eu"),
    "two drop": case({"eu": "p0 p1"}, "drop eu", "drop eu", timers=None),
}
LARGE = {
    "a new holder and two senders": case({"eu": "p0"}, "send eu", "hold eu", "send eu"),
    "the giver crashes": case({"eu": "p0 p2"}, "evict p2", "hold eu", "send eu; crash"),
    "two first holders and a crash": case({"us": "p2"}, "hold eu; send eu; send eu; crash", "hold eu", "evict p0"),
    "a crash and all timers": case(TWO, "send eu; crash", "", "evict p0", timers=None),
    "two topics, a crash and links that reorder": case(TWO, "send eu; crash", "", "send us; evict p0", fifo=False),
    "two topics, a crash and a restart": case(TWO, "send eu; crash", "", "send us; evict p0", restarts=(0, 1, 0)),
    "each copies from the other": case({"eu": "p0", "us": "p1"}, "send eu; hold us", "send us; hold eu", ""),
}


@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", [*CASES, *(pytest.param(name, marks=pytest.mark.thorough) for name in LARGE)])
def test_every_schedule(name):
    outcome = explore((CASES | LARGE)[name])
    assert outcome.found is None, outcome.found
    assert outcome.exhausted


def cut_without_payloads(self, topic, cut=Multicast.cut):
    return replace(cut(self, topic), payloads=[])


def install_at_once(self, cut, install=Multicast.install):
    install(self, replace(cut, taken={}))


def pause_nothing(self, message, header, open_=internals.OPEN_HEADER, **options):
    paused, self.paused = self.paused, ""
    event, self.paused = open_(self, message, header, **options), paused
    return event


def send_to_all(self, payload, topic, to, send=Multicast.send):
    self.holders.roles[topic] |= dict.fromkeys(self._members.neighbours, GOING)
    return send(self, payload, topic, to)


WITHOUT = {
    "payloads go to recipients only": (Multicast, "send", send_to_all, "two topics and a crash", "never held"),
    "a lost payload is void": (Wants, "is_void", lambda *_: False, "two topics and a crash", "never delivered"),
    "a recipient asks": (Wants, "ask", lambda *_: None, "one recipient has what another lacks", "never delivered"),
    "all must deny a payload": (
        Wants, "is_void", lambda self, dot: dot[0] in self._members.gone,
        "one recipient has what another lacks", "void elsewhere",
    ),
    "an effect is void with its cause": (
        Multicast, "_inherits", lambda *_: False, "an effect outlives its cause", "without its cause",
    ),
    "a new holder pauses": (Multicast, "_open", pause_nothing, "a new holder", "missing"),
    "the cut covers what it had skipped": (Multicast, "has_taken", lambda *_: True, "a new holder", "missing"),
    "the cut comes before `Held`": (Multicast, "install", install_at_once, "a new holder", "applied twice"),
    "an heir takes over first": (
        Holders, "is_handed_over", lambda self, topic: self.role(topic) == GOING, "two drop", "dropped by all",
    ),
    "a cut has the unstable payloads": (Multicast, "cut", cut_without_payloads, "the giver crashes", "void elsewhere"),
    "a giver that has gone is given up": (Multicast, "may_copy_from", lambda *_: True, "the giver crashes", "never"),
}  # fmt: skip


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    "rule",
    [pytest.param(rule, marks=pytest.mark.thorough if each[3] in LARGE else ()) for rule, each in WITHOUT.items()],
)
def test_the_explorer_finds_a_rule_that_is_taken_out(rule, monkeypatch):
    owner, method, mutant, name, breach = WITHOUT[rule]
    monkeypatch.setattr(owner, method, mutant)
    found = explore((CASES | LARGE)[name]).found
    assert found is not None
    assert breach in found.violation.detail, found
