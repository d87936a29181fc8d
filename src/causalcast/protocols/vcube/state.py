"""The processes of the VCube protocols that recover from a journal, and the form in which they are stored.

Each struct here lists the attributes of one class that must survive, under their names there. Its order is the stored
form: add a field at the end only, with a default. Caches and tallies are left out. Sets of members are integers of any
size, which MessagePack lacks, so they are stored as bytes.

Except on `vcube-ps`, a member comes back only with its journal. Its messages are numbered by its position, and later
messages refer to these numbers.
"""

from collections import deque
from typing import Any, Final, override

import msgspec

from causalcast.model import ProcessId, Roster
from causalcast.protocols.ordering.fixed_tcb import TCB
from causalcast.protocols.port import Port
from causalcast.protocols.stacks import Stack, StackProcess
from causalcast.protocols.topics import any_of
from causalcast.protocols.vcube.broadcast.aggregating_repair import RepairedAggregatingTree
from causalcast.protocols.vcube.broadcast.aggregation import CausalMessage, ChangedVector
from causalcast.protocols.vcube.incarnations import Counters
from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.process import TopicProcess
from causalcast.protocols.vcube.recovery.expiry import LeftTopic
from causalcast.protocols.vcube.recovery.repair import Repair
from causalcast.protocols.vcube.topic import PubSubTopic, Stage
from causalcast.protocols.vcube.topology.diagnosis import DiagnosedVCube
from causalcast.protocols.vcube.topology.waves import Key, Wave, Waves
from causalcast.protocols.vcube.vcube_ps import VCubePS

Pair = tuple[int, int]

_SETS: Final = frozenset({"correct", "missing", "view", "_begun", "untold", "bypassed", "spares"})


class StoredAttributes(msgspec.Struct, array_like=True):
    """The stored attributes of an object."""


class CubeState(StoredAttributes, array_like=True):
    """The stored form of a `VCube`."""

    correct: bytes
    suspects: int


class DiagnosisState(CubeState, array_like=True):
    """The stored form of a `DiagnosedVCube`."""

    _news: dict[int, int]
    _tested: dict[int, None]
    _round: int
    _watching: bool


class WaveState[M](StoredAttributes, array_like=True):
    """The stored form of a `Wave`. Here and below, `M` is the type of the wire messages."""

    key: Key
    message: M
    parents: tuple[int, ...]
    apart: bool
    height: int
    awaited: int
    children: tuple[int, ...]
    unsent: tuple[int, ...]
    missing: bytes
    found: dict[int, int] | None
    waiting: dict[Pair, Publication] | None


class TreeState[M](StoredAttributes, array_like=True):
    """The stored form of a `RepairedTree`."""

    waves: list[WaveState[M]]
    _number: int
    _complete: int
    _told: int
    _done: set[int]
    _received: list[int]
    _beyond: dict[int, set[int]]
    _kept: dict[Pair, M]
    _known: dict[int, int]
    _handed: dict[Pair, int]
    _given: dict[Pair, list[int]]


class AggregationState(StoredAttributes, array_like=True):
    """The stored form of a `RepairedAggregatingTree`."""

    _received: list[int]
    _beyond: dict[int, dict[int, CausalMessage]]
    _delayed: dict[tuple[int, int, int], list[CausalMessage]]
    _delayed_dots: set[tuple[int, int, int]]
    _disturbed: bool
    _recent: list[list[CausalMessage] | None]
    _spans: dict[Pair, int]


class VectorState(StoredAttributes, array_like=True):
    """The stored form of a `ChangedVector`."""

    _broadcasts: int
    _delivered: list[int]
    _here: dict[int, set[int]]
    _waiting: dict[Pair, list[CausalMessage]]
    _waits: int
    _changed: dict[int, int]


class TopicState(StoredAttributes, array_like=True):
    """The stored form of a `PubSubTopic`."""

    name: str
    stage: Stage
    view: bytes
    viewing: bool
    member: bool
    changes: dict[int, int]
    change: int
    last: list[int] | dict[int, int]
    _begun: bytes
    kept: list[Publication | None] | dict[int, Publication]
    retained: list[Publication]
    forgotten: list[int] | dict[int, int]
    unaware: dict[int, bytes]
    asked: dict[int, int]
    asking: int
    finished: dict[int, int]
    _barrier: dict[str, int]
    waiting: dict[Pair, list[Publication]]
    waits: set[Pair]
    aside: dict[Pair, dict[Pair, Publication]]
    early: dict[Pair, Publication]
    joining: dict[int, dict[int, int]]
    queue: list[Publication | int]
    busy: bool
    retained_earlier: int = 0
    retained_in: list[int] = []
    unretained: dict[int, Pair] = {}
    left_for: int = 0
    unsendable: dict[int, int] = {}
    repair: Repair = msgspec.field(default_factory=Repair)
    untold: bytes = b""
    bypassed: bytes = b""
    fingerprints: dict[int, tuple[int, bytes]] = {}
    copied: dict[tuple[int, int, int], bytes] = {}


class PubSubState[M](StoredAttributes, array_like=True):
    """The snapshot form of a VCube-PS process (`VCubePS`) and its components."""

    waves: list[WaveState[M]]
    topics: list[TopicState]
    _notices: int
    _asked: dict[int, int]
    wave_bytes: int = 0
    _left: dict[str, LeftTopic] = {}
    budget: int = 0
    _room: int = 0
    _period: int = 0
    wave_length: int = 256
    epoch: int = 0
    repairs: bool = False
    _gone: list[int] = []
    is_joining: bool = False
    has_ended: bool = False
    founders: bytes = b""
    spares: bytes = b""
    _epochs: dict[int, int] = {}
    _keeps_all_until: int = 0
    borrowed: dict[str, int] = {}


OF_PARTS: Final = {
    "topics": ("table", "topics"),
    "_left": ("table", "left"),
    "budget": ("retention", "budget"),
    "_room": ("retention", "_room"),
    "_period": ("retention", "period"),
    "repairs": ("repairer", "is_on"),
    "_gone": ("repairer", "_gone"),
    "_epochs": ("repairer", "_epochs"),
    "spares": ("spares", "members"),
    "_keeps_all_until": ("spares", "keeps_all_until"),
    "borrowed": ("borrowing", "topics"),
}
"""The stored fields that belong to a component of `VCubePS`, each with that component and its attribute's name."""


def _packed(members: int) -> bytes:
    return members.to_bytes((members.bit_length() + 7) // 8)


def _sorted(value: object) -> object:
    """Return `value` with its sets sorted, so that equal states have equal encodings."""
    if isinstance(value, dict) and isinstance(next(iter(value.values()), None), set):
        return {key: sorted(each) for key, each in value.items()}
    return sorted(value) if isinstance(value, set) else value


def _read(kind: type[StoredAttributes], source: object, **given: object) -> StoredAttributes:
    """Copy the attributes of `source` into a stored struct of `kind`. `given` overrides individual fields."""
    values: dict[str, Any] = {
        name: given[name] if name in given else getattr(source, name) for name in kind.__struct_fields__
    }
    return kind(*(_packed(value) if name in _SETS else _sorted(value) for name, value in values.items()))


def _write(state: StoredAttributes, target: Any, **given: Any) -> Any:
    """Copy the stored fields of `state` into the attributes of `target`, and return `target`."""
    places = OF_PARTS if isinstance(state, PubSubState) else {}
    for field, value in (msgspec.structs.asdict(state) | given).items():
        part, name = places.get(field, ("", field))
        setattr(getattr(target, part) if part else target, name, int.from_bytes(value) if field in _SETS else value)
    return target


def _read_topic(topic: PubSubTopic) -> StoredAttributes:
    unaware = {slot: _packed(members) for slot, members in topic.unaware.items()}
    copied = {broadcast: _packed(members) for broadcast, members in topic.copied.items()}
    return _read(TopicState, topic, unaware=unaware, copied=copied, _barrier=topic.barrier, queue=list(topic.queue))


def _by_column(stored: list[Any] | dict[int, Any]) -> dict[int, Any]:
    """Return `stored` as a dictionary by publisher key. Release 0.5.0 stored a list by member slot."""
    return stored if isinstance(stored, dict) else {slot: each for slot, each in enumerate(stored) if each}


def _topic(state: TopicState) -> PubSubTopic:
    unaware = {slot: int.from_bytes(members) for slot, members in state.unaware.items()}
    topic: PubSubTopic = _write(state, PubSubTopic(state.name), unaware=unaware, queue=deque(state.queue))
    topic.copied = {broadcast: int.from_bytes(members) for broadcast, members in state.copied.items()}
    topic.last = Counters(_by_column(state.last))
    topic.forgotten = Counters(_by_column(state.forgotten))
    topic.kept = _by_column(state.kept)
    topic.retained_bytes = sum(each.memory for each in topic.retained)
    return topic


def _read_dissemination(layer: Any) -> StoredAttributes:
    if isinstance(layer, RepairedAggregatingTree):
        return _read(AggregationState, layer)
    if isinstance(layer, VCubePS):
        topics = [_read_topic(each) for each in layer.table.topics.values()]
        of_parts = {field: getattr(getattr(layer, part), name) for field, (part, name) in OF_PARTS.items()}
        return _read(PubSubState, layer, **of_parts | {"waves": _read_waves(layer.waves), "topics": topics})
    return _read(TreeState, layer, waves=_read_waves(layer.waves))


def _read_waves(waves: Waves) -> list[StoredAttributes]:
    return [_read(WaveState, wave) for wave in waves.active.values()]


def _restored(waves: Waves, states: list[WaveState[Any]]) -> Waves:
    waves.active = {each.key: _write(each, Wave(each.key, each.message)) for each in states}
    return waves


def _restore_dissemination(layer: Any, stored: msgspec.Raw) -> None:
    if isinstance(layer, RepairedAggregatingTree):
        _write(msgspec.msgpack.decode(stored, type=AggregationState), layer)
        return
    kind: Any = PubSubState if isinstance(layer, VCubePS) else TreeState
    state = msgspec.msgpack.decode(stored, type=kind[any_of(layer.wire_types)])
    if isinstance(layer, VCubePS):
        topics = {each.name: _topic(each) for each in state.topics}
        _write(state, layer, waves=_restored(layer.waves, state.waves), topics=topics)
        layer.assume(state.epoch)
        queued = (each for topic in topics.values() for each in topic.queue if isinstance(each, Publication))
        layer.queued_bytes = sum(each.memory for each in queued)
    else:
        _write(state, layer, waves=_restored(layer.waves, state.waves))


class CubeProcess(StackProcess):
    """One process of a VCube protocol that can be saved to a snapshot and restored."""

    __slots__ = ()

    @property
    def _cube_state(self) -> type[CubeState]:
        return DiagnosisState if isinstance(self.membership, DiagnosedVCube) else CubeState

    @override
    def snapshot(self) -> bytes:
        ordering = self.ordering
        order: object = ordering.snapshot() if isinstance(ordering, TCB) else None
        if isinstance(ordering, ChangedVector):
            order = _read(VectorState, ordering)
        cube = _read(self._cube_state, self.membership)
        return msgspec.msgpack.encode((cube, _read_dissemination(self.dissemination), order))

    @override
    def restore(self, snapshot: bytes) -> None:
        cube, dissemination, order = msgspec.msgpack.decode(snapshot, type=tuple[msgspec.Raw, msgspec.Raw, msgspec.Raw])
        _write(msgspec.msgpack.decode(cube, type=self._cube_state), self.membership)
        _restore_dissemination(self.dissemination, dissemination)
        if isinstance(self.ordering, TCB):
            self.ordering.restore(msgspec.msgpack.decode(order, type=bytes))
        elif isinstance(self.ordering, ChangedVector):
            _write(msgspec.msgpack.decode(order, type=VectorState), self.ordering)
        self.membership.start()


class CubeTopicProcess(CubeProcess, TopicProcess):
    """One process of `vcube-ps`."""

    __slots__ = ()

    dissemination: VCubePS

    @override
    def has_subscription(self, topic: str) -> bool:
        return self.dissemination.has_subscription(topic)

    @override
    def is_subscribing(self, topic: str) -> bool:
        return self.dissemination.is_subscribing(topic)

    @override
    def subscribing(self) -> dict[str, tuple[ProcessId, ...]]:
        return self.dissemination.subscribing()


class CubeStack(Stack):
    """A VCube stack that can be deployed: its members recover, and keep few connections."""

    @override
    def of_topic(self, port: Port, roster: Roster) -> StackProcess:
        membership = self.membership(port, roster)
        dissemination = self.dissemination(port, membership)
        kind = CubeTopicProcess if self.topics else CubeProcess
        return kind(membership, dissemination, self.ordering(port, membership, dissemination))
