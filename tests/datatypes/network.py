"""Documents on an ideal causal broadcast whose schedule the test decides.

A message may be reported stable at the first moment at which the definition allows it, earlier than any protocol can.
"""

from typing import Any, NamedTuple

from causalcast.datatypes.core.batch import parse
from causalcast.datatypes.core.timeline import DEFAULT_CLOCKS
from causalcast.datatypes.crdts.container import Container
from causalcast.datatypes.crdts.items import ItemSequence
from causalcast.datatypes.crdts.map import SharedMap
from causalcast.datatypes.crdts.pieces import PiecedMap
from causalcast.datatypes.documents.document import Document
from causalcast.model import PayloadTooLargeError, Roster, Tag
from tests.datatypes import internals
from tests.datatypes.specification import Operation, value_of

PAYLOAD_LIMIT = 1 << 20
ROSTER = Roster("abcdefghij")


class Sent(NamedTuple):
    bit: int
    past: int
    tag: Tag
    payload: bytes
    operations: list[Operation]


class Member(SharedMap):
    def __init__(self, network: Network, name: str, contact: Member | None = None) -> None:
        self.network, self.name = network, name
        self.rows: dict[str, bytes] = dict(contact.rows) if contact is not None else {}
        self.delivered: int = contact.delivered if contact is not None else 0
        self.stable: int = contact.stable if contact is not None else 0
        self.counts: dict[str, int] = dict(contact.counts) if contact is not None else dict.fromkeys(ROSTER, 0)
        self.clock_offset = 0
        self.restart()

    def restart(self) -> None:
        self.document = Document(self.name, self.rows, self, self.network.history)
        self.batch = self.document.batch
        super().__init__(self.document, ())

    def now_us(self) -> int:
        return DEFAULT_CLOCKS + self.network.sent + self.clock_offset

    def check_read(self) -> None: ...

    def check_write(self) -> None: ...

    def crash(self, error: BaseException) -> None:
        raise AssertionError("a write has failed halfway") from error

    def send(self, payload: bytes, _name: str) -> None:
        if len(payload) > PAYLOAD_LIMIT:
            raise PayloadTooLargeError(len(payload), PAYLOAD_LIMIT)
        bit, batch = 1 << self.network.sent, parse(payload)
        self.network.sent += 1
        self.counts[self.name] += 1
        tag = Tag(self.name, self.counts[self.name], (), tuple(self.counts.values()), ROSTER)
        operations: list[Operation] = []
        for path, step in batch.steps:
            for data in step:
                what = (path, data) if path and path[-1][0] != "m" else ((*path, data[0]), None)
                order = batch.clock, tag.counter, batch.epoch, self.name, len(operations)
                operations.append(Operation(order, self.name, bit, self.delivered, *what))
        self.network.log.append(Sent(bit, self.delivered, tag, payload, operations))
        self.network.writes |= bit if operations else 0
        self.delivered |= bit

    send_sequel = send

    def missing(self) -> list[Sent]:
        return [sent for sent in self.network.log if not sent.bit & self.delivered]

    def deliverable(self) -> list[Sent]:
        return [sent for sent in self.missing() if not sent.past & ~self.delivered]

    def deliver(self, sent: Sent) -> None:
        self.delivered |= sent.bit
        self.counts[sent.tag.origin] = sent.tag.counter
        if note := self.document.receive(sent.tag, sent.payload):
            self.document.comparison.hear(sent.tag, note)
            self.document.comparison.check()

    def compare(self) -> bool:
        return self.document.comparison.step(0, [other.name for other in self.network.members if other is not self])

    def catch_up(self) -> None:
        for sent in self.missing():
            self.deliver(sent)

    def stabilize(self) -> None:
        stable = ~self.stable
        for past in [member.delivered for member in self.network.members] + [sent.past for sent in self.missing()]:
            stable &= past
        self.stable |= stable
        for sent in self.network.log if stable else ():
            if sent.bit & stable:
                self.document.stable(sent.tag.dot)

    def check(self) -> None:
        assert self.value == self.network.expected(self.delivered)


class Network:
    def __init__(self, size: int = 3, history: int = 0) -> None:
        self.history = history
        self.log: list[Sent] = []
        self.sent = self.writes = 0
        self.unused = list(ROSTER)
        self.members = [Member(self, self.unused.pop(0)) for _ in range(size)]
        self._expected: dict[int, dict[str, Any]] = {}

    def operations(self, cut: int) -> list[Operation]:
        return [operation for sent in self.log if sent.bit & cut for operation in sent.operations]

    def expected(self, cut: int) -> dict[str, Any]:
        cut &= self.writes
        if cut not in self._expected:
            self._expected[cut] = value_of(self.operations(cut))
        return self._expected[cut]

    def join(self, contact: Member) -> Member:
        self.members.append(Member(self, self.unused.pop(0), contact))
        return self.members[-1]

    def leave(self, member: Member) -> None:
        self.members.remove(member)

    def evict(self, member: Member) -> None:
        """Its messages that nobody else has received are lost."""
        self.leave(member)
        self._expected.clear()
        kept = 0
        for other in self.members:
            kept |= other.delivered
        for sent in self.log:
            kept |= sent.bit | sent.past if sent.tag.origin != member.name else 0
        self.log = [sent for sent in self.log if sent.bit & kept]

    def exchange(self) -> None:
        for member in self.members:
            member.catch_up()

    def rest(self) -> None:
        """Run until nobody sends any more; then no timestamp or tombstone may be left."""
        for _ in range(8):
            before = self.sent
            for member in self.members:
                self.exchange()
                member.stabilize()
                while member.document.maintain():
                    pass
            if self.sent == before:
                for member in self.members:
                    assert_plain(member.document.root)
                return
        raise AssertionError("the members never come to rest")


def assert_plain(state: Any) -> None:
    for metadata in (
        "tagged",
        "assigned",
        "sums",
        "base",
        "patches",
        "added",
        "removed",
        "inserts",
        "tombstones",
        "seeds",
    ):
        assert not getattr(state, metadata, None), (metadata, state)
    assert all(chunk.size for chunk in getattr(state, "chunks", ()))
    if isinstance(state, ItemSequence) and state.items is not None:
        assert {element: item for item, element in state.items.moved_to.items()} == state.items.owners
        assert all(internals.has_item(state, key) for key in state.items.values.plain)
        assert_plain(state.items.values)
    for number in range(len(state.pieces)) if isinstance(state, PiecedMap) else ():
        assert_plain(state.piece(number))
    if isinstance(state, Container):
        for key in state.plain:
            assert state.peek(key).exists()
            assert_plain(state.peek(key))
