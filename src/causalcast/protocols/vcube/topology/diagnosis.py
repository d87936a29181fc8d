"""VCube's own diagnosis: rounds of tests along the hypercube, the failure detector of its trees.

Source: de Araujo 2019, section 2.4 (after Duarte et al. 2014). In each round, a process tests the first trusted member
of each of its clusters, which makes log2(n) tests. A tested member answers with what it knows of all others. One that
has not answered a round later is suspected, and the next member of its cluster is tested at once. The news about each
member is numbered, odd for suspected and even for trusted, and the higher number wins. A suspicion reaches all members
in log2(n) rounds on average. A process that gets a message from a member that it suspects, or learns that it is
suspected itself, corrects the mistake with the next number.

Rounds run only while some process needs them, which it says by `watch`. Such a process begins a round on its timer. A
test carries the number of its round, and begins that round at a receiver that has not reached it. So news from
everywhere reaches a watching process, and no messages are sent once none watches. Each process keeps a number for each
member that was ever suspected, and at most log2(n) unanswered tests.

| Section 2.4, which has no listing | Here |
|---|---|
| a testing round | `_begin` |
| a test, and the answer with the tested process's knowledge | `receive`, of `Test` and `Alive` |
| new diagnostic information is taken over | `_learn` |

Departures from the print: a test is asynchronous, with the length of a round as its time limit. In a fault-free system
a process is tested by one process of each of its clusters, so up to log2(n) times a round, not "at most once".
"""

from collections.abc import Callable
from typing import Final, override

from causalcast.model import ProcessId, ProtocolViolationError, Roster
from causalcast.protocols.port import Port, Timer, WireMessage
from causalcast.protocols.vcube.topology.membership import VCube

ROUND_NS: Final = 1_000_000_000
"""The length of a failure detection round, which is also the time that a tested process has to answer."""

NEWS_LIMIT: Final = 1 << 53


class Test(WireMessage, frozen=True, array_like=True, gc=False, tag=50):
    """Asks the receiver to show that it is alive."""

    round: int


class Alive(WireMessage, frozen=True, array_like=True, gc=False, tag=51):
    """The answer to a failure detector's test, which shows that the sender is alive."""

    news: tuple[int, ...]
    """Flattened pairs of slot and state counter for each member ever suspected. An odd counter means suspected now."""


class DiagnosedVCube(VCube):
    """VCube with its failure detector. Invariant: a peer is suspected exactly while its number in `_news` is odd."""

    wire_types = (Test, Alive)
    timers = ("vcube-round",)

    __slots__ = ("_news", "_round", "_tested", "_watching", "on_round")

    def __init__(self, port: Port, roster: Roster) -> None:
        super().__init__(port, roster)
        self._news: dict[int, int] = {}
        self._tested: dict[int, None] = {}
        """The members that have not answered this round's test."""
        self._round = 0
        self._watching = False
        self.on_round: Callable[[], None] | None = None
        """The callback to run when a failure detection round begins."""

    @override
    def start(self) -> None:
        """Resume the failure detection rounds that were running when the snapshot was taken."""
        if self._watching:
            self._port.set_timer(ROUND_NS, "vcube-round")

    def watch(self, wanted: bool) -> None:
        """Start or stop the failure detection rounds, as this process needs to learn of crashes or not."""
        if wanted != self._watching and self.dimension:
            self._watching = wanted
            if wanted:
                self._port.set_timer(ROUND_NS, "vcube-round")
            else:
                self._port.cancel_timer("vcube-round")

    @override
    def timer(self, timer: Timer) -> None:
        """Begin the next failure detection round."""
        self._begin(self._round + 1)

    def _begin(self, number: int) -> None:
        """Begin round `number`: suspect the members that have not answered, and test each cluster's first member."""
        self._round = number
        late = list(self._tested)
        self._tested = {}
        for slot in late:
            self._learn(slot, self._news.get(slot, 0) | 1)
        self._tested = {child: None for child in self.children() if child >= 0}
        if self._tested:
            names = self.roster.names
            self._port.send(tuple(names[slot] for slot in self._tested), Test(number))
        if self._watching:
            self._port.set_timer(ROUND_NS, "vcube-round")
        if self.on_round is not None:
            self.on_round()

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Answer a liveness test, or learn from an answer. Raises `ProtocolViolationError` for an invalid message."""
        slot = self.slot_of(sender)
        match message:
            case Test(number):
                if not 0 < number < NEWS_LIMIT:
                    raise ProtocolViolationError(f"{number} is no number of a round")
                self._heard(slot)
                news = tuple(number for entry in self._news.items() for number in entry)
                self._port.send((sender,), Alive(news))
                if number > self._round:
                    self._begin(number)
            case Alive(news):
                self._check(news)
                self._heard(slot)
                self._tested.pop(slot, None)
                for index in range(0, len(news), 2):
                    self._learn(news[index], news[index + 1])
            case _:
                raise ProtocolViolationError(f"{sender!r} sent {type(message).__name__} to the membership")

    def _check(self, news: tuple[int, ...]) -> None:
        slots_fit = all(0 <= slot < len(self.roster) for slot in news[::2])
        numbers_fit = all(0 <= number < NEWS_LIMIT for number in news[1::2])
        if len(news) % 2 or not slots_fit or not numbers_fit:
            raise ProtocolViolationError(f"{news} is no news of members")

    def _heard(self, slot: int) -> None:
        """Trust the member `slot` again if it is suspected, because it has just sent something."""
        number = self._news.get(slot, 0)
        if number & 1:
            self._learn(slot, number + 1)

    def _learn(self, slot: int, number: int) -> None:
        """Adopt a newer suspicion state of the member `slot`. A suspicion of this process itself is refuted."""
        if number <= self._news.get(slot, 0):
            return
        if slot == self.slot:
            self._news[slot] = number + (number & 1)
            return
        self._news[slot] = number
        self._mark(slot, correct=not number & 1)

    @override
    def suspect(self, peer: ProcessId) -> None:
        slot = self._other(peer)
        self._learn(slot, self._news.get(slot, 0) | 1)

    @override
    def trust(self, peer: ProcessId) -> None:
        self._heard(self._other(peer))
