"""The explorer runs every schedule of a home's terms, as a stack that puts its broadcasts in one order."""

from dataclasses import replace
from functools import partial

import msgspec
import pytest

from causalcast.model import Message, Roster, Tag
from causalcast.protocols import BroadcastMessage, stack
from causalcast.protocols.dissemination import Direct
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.store.data.operations import HomeEntry, LogId, Position, Term
from causalcast.store.engine.homes.terms import NO_ENTRY, HomeLog, HomeTerms
from tests.effort import examples
from tests.store.engine.homes.homes_rules import RULES, take_out

NOBODY = Roster(())


class Batch(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=600):
    past: tuple[int, ...]
    votes: tuple[object, ...]


class ByHome:
    """A broadcast is a request, and is delivered with its entry. `moves` gives each process a step at any time."""

    wire_types, unstable = (Batch,), 0

    def __init__(self, port, membership, dissemination, *, home, moves):
        self._port, self._down, self._names = port, dissemination, membership.roster.names
        self._me, self._move = port.name, moves.get(port.name)
        self._seen, self._early, self._votes = [0] * len(self._names), [], []
        self._count, self._asked, self._inbox = 0, {}, []
        # All begin where the first site has begun its term, which halves the depth of the search.
        group = {name: self._terms(name, HomeLog(LogId(1, home), Term(0, "a"))) for name in self._names}
        for _ in range(3):
            for name, terms in group.items():
                terms.decide()
                if terms.may_begin:
                    terms.append(b"\x90")
                while self._votes:
                    vote = self._votes.pop(0)
                    [each.take(vote, name) for each in group.values() if each is not terms]
        self._home = group[self._me]

    def _terms(self, name, log):
        terms = HomeTerms(name, log, self._say, id)
        terms.votes = True
        return terms

    def _say(self, vote):
        self._votes.append(vote)

    def start(self):
        if self._move:
            self._port.set_timer(1, "move")

    def timer(self, _timer):
        if self._move == "restart":
            log = msgspec.msgpack.decode(msgspec.msgpack.encode(self._home.log), type=HomeLog)
            self._home, self._inbox = self._terms(self._me, log), []
        elif self._move == "claim":
            self._home.claim(self._me)
        else:
            self._home.offer(self._move)
        self._step()

    def broadcast(self, payload):
        self._count += 1
        self._asked[self._count] = None, payload
        self._step()
        return Tag(self._me, self._count, (), (), NOBODY)

    def receive(self, message):
        self._early.append(message)
        while ready := [each for each in self._early if all(map(int.__le__, each.past, self._seen))]:
            self._early.remove(batch := ready[0])
            self._seen[self._names.index(batch.origin)] += 1
            for vote in batch.votes:
                self._inbox.append(vote) if isinstance(vote, tuple) else self._home.take(vote, batch.origin)
            self._step()
        self._early.sort(key=lambda each: (each.origin, each.past))

    def _step(self):
        home = self._home
        self._apply()
        if home.may_begin:
            home.append(b"\x90")
            self._apply()
        for number, (term, payload) in self._asked.items():
            if home.term and term != home.term:
                self._asked[number] = home.term, payload
                (self._inbox if home.leads else self._votes).append((home.term, self._me, number, payload))
        self._inbox = [each for each in self._inbox if home.leads and each[0] == home.term]
        if self._inbox and home.may_append:
            home.append(msgspec.msgpack.encode([each[1:] for each in self._inbox]))
            self._inbox = []
            self._apply()
        if self._votes:
            self._down.broadcast(Batch(self._me, tuple(self._seen), tuple(self._votes)))
            self._seen[self._names.index(self._me)] += 1
            self._votes = []

    def _apply(self):
        for entry in self._home.decide():
            for origin, number, payload in msgspec.msgpack.decode(entry.content):
                self._port.deliver(Message(payload, Tag(origin, number, (), (), NOBODY)))
                if origin == self._me:
                    self._asked.pop(number, None)

    def take(self, event): ...

    def pending(self, _origin):
        return 0


def search(home, broadcasts, **moves):
    ordering = partial(ByHome, home=home, moves=moves)
    made = replace(stack("unordered"), dissemination=Direct, ordering=ordering, wire_types=(Batch,), topic_message=None)
    properties, names = frozenset({"P1", "P2", "total-order"}), tuple("abc"[: len(broadcasts)])
    return explore(Case(made, names, broadcasts, fifo=True, prompt=Promptness.ALL, properties=properties), limit=10**7)


CASES = {
    "a take-over": partial(search, "a,b,c", (1, 0, 0), b="claim"),
    "two sites hand over": partial(search, "a", (1, 1), a="b", b="a"),
    "a lent home returns": partial(search, "a", (1, 1), a="restart", b="b"),
}
LARGE_CASES = {
    "a take-over and two requests": partial(search, "a,b,c", (1, 1, 0), b="claim"),
    "a duel": partial(search, "a,b,c", (1, 0, 0), b="claim", c="claim"),
    "a restart": partial(search, "a,b,c", (0, 1, 0), a="restart"),
    "a hand-over": partial(search, "a,b,c", (0, 0, 1), a="b"),
}


@pytest.mark.soak
@pytest.mark.parametrize("case", examples(gate=CASES, full=CASES | LARGE_CASES))
def test_every_request_is_applied_once_and_in_one_order_everywhere(case):
    outcome = (CASES | LARGE_CASES)[case]()
    assert outcome.exhausted, outcome.found


@pytest.mark.parametrize(
    ("case", "change"),
    [
        ("a take-over", RULES["an entry needs a majority"][2:]),
        ("a take-over", RULES["no vote after a fence"][2:]),
        ("a take-over", RULES["a term needs a majority"][2:]),
        ("a take-over", RULES["continue from staged entries too"][2:]),
        ("two sites hand over", RULES["only a single home fences itself"][2:]),
        ("a restart", ("_vote", "self.claim(me)", "self._tip = self.highest")),
    ],
)
def test_the_explorer_finds_a_schedule_that_needs_the_rule(monkeypatch, case, change):
    take_out(monkeypatch, HomeTerms, *change)
    assert (CASES | LARGE_CASES)[case]().found.violation.property != "error"


def test_a_successor_continues_from_the_highest_term_and_not_from_the_longest_chain():
    log, sent = HomeLog(LogId(1, "a,b,c"), Term(0, "a")), []
    terms = HomeTerms("d", log, sent.append, id)
    first, longer, higher = Position(Term(1, "a"), 1), Position(Term(2, "a"), 2), Position(Term(3, "b"), 1)
    for position, parent in ((first, NO_ENTRY), (longer, first), (higher, NO_ENTRY)):
        terms.take(HomeEntry(log.id, position, parent, b""), position.term.site)
    assert (terms.decide(), terms.highest) == ([], higher)
