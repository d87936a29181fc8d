"""The workloads that a user supplies: a class, or a recording."""

import math
import re
from array import array
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import cycle
from typing import Any, Final, Literal, NamedTuple

import msgspec

from causalcast.lab.metrics.base import DueRow
from causalcast.lab.model.recording import Recording, shelved
from causalcast.model import Delivered, Event, ProcessId, Roster
from causalcast.model.loading import load
from causalcast.simulation import Application, Delay, InvalidModelError, SimulatedHost, Workload

NUMBER_BYTES: Final = 4
"""A recorded message begins with its number, by which those who answer it know it."""
SLOWEST: Final = 0.001
"""The least `speed`."""


class _Supplied(msgspec.Struct, frozen=True, tag_field="workload", forbid_unknown_fields=True):
    """A workload that only experiments have."""


class OwnWorkload(_Supplied, frozen=True, tag="own"):
    """A class of the user's, as `module:Class`, and its keyword arguments."""

    reference: str
    options: dict[str, Any] = {}

    def built(self) -> Workload:
        """Return a new instance, for one run. Raises `LoadError` and `InvalidModelError`."""
        kind: Any = load(self.reference)
        if not isinstance(kind, type) or not hasattr(kind, "application"):
            raise InvalidModelError(
                f"{self.reference} is no workload: write a class with a method application(name, roster, seed)"
            )
        options = {
            name: msgspec.convert(value, Delay) if isinstance(value, dict) and "model" in value else value
            for name, value in self.options.items()
        }
        try:
            workload: Workload = kind(**options)
        except (TypeError, ValueError) as error:
            raise InvalidModelError(f"the workload {self.reference}: {error}") from None
        return workload


class Recorded(_Supplied, frozen=True, tag="recorded"):
    """A recorded workload sends each message at its time, but not before its sender has the messages that it answers.

    A waiting message holds back no other. If a cause never arrives, its answers are never sent, and the metrics
    `unsent_rows` and `unsent_percent` count them. A file has at most ten million rows, and the driver needs about
    10 CPU s and 0.6 GB for each million.
    """

    digest: str
    begin_ns: int = 5_000_000_000
    """The time at which the first message is sent. The default leaves time to join and to subscribe."""
    subscribers: Literal["all", "senders"] | None = None
    """`"all"`, or `"senders"` if a member subscribes only to the topics in which it sends or answers. The default is
    `"all"` for a table, and the recorded subscriptions for a trace.
    """
    share_members: bool = False
    """Whether one member may play several senders, if there are more senders than `nodes`."""
    speed: float = 1.0
    """How many times faster than recorded the messages are due. It does not change `begin_ns`, `think_ns` or faults."""
    think_ns: int = 0
    """The least time from the moment at which a sender has received or sent a message until it sends an answer."""
    regions: tuple[str, ...] = ()
    """The region of each sender, from the table's column. It is empty for a sender that the network places."""

    def __post_init__(self) -> None:
        if self.begin_ns < 0:
            raise InvalidModelError(f"a workload with begin_ns of {self.begin_ns} cannot be")
        if not SLOWEST <= self.speed < math.inf:
            raise InvalidModelError(f"a workload cannot have the speed {self.speed:g}: give a factor from {SLOWEST:g}")
        if self.think_ns < 0:
            raise InvalidModelError(f"a workload cannot have think_ns of {self.think_ns}: give 0 or more")

    def due_ns(self, recorded_ns: int) -> int:
        """Return when a message is due, given its time in the recording."""
        return self.begin_ns + (recorded_ns if self.speed == 1 else round(recorded_ns / self.speed))

    @property
    def last_ns(self) -> int:
        """When the last message is due."""
        return self.due_ns(shelved(self.digest).time_ns[-1])

    def rows(self, players: Sequence[ProcessId]) -> Iterator[DueRow]:
        """Yield all rows in order of time. `players` has the process that plays each member's part."""
        recording = shelved(self.digest)
        members = self.members_of_senders(len(players))
        columns = recording.time_ns, recording.sender, recording.topic, recording.payload_bytes
        for time_ns, sender, topic, size in zip(*columns, strict=True):
            yield DueRow(self.due_ns(time_ns), players[members[sender]], recording.topics[topic], size)

    def due_times_ns(self) -> Iterator[int]:
        """Return the time at which each message is due, in order."""
        return map(self.due_ns, shelved(self.digest).time_ns)

    @property
    def has_topics(self) -> bool:
        """Whether any message is for a topic, and not for the whole group."""
        return any(shelved(self.digest).topics)

    def members_of_senders(self, nodes: int) -> list[int]:
        """Return the number of the member that plays each sender. Raises `InvalidModelError`.

        Senders that are named as members, such as `p3`, are these members. Others take the members in order of name.
        """
        senders = shelved(self.digest).senders
        numbers = [int(name[1:]) for name in senders if re.fullmatch(r"p[0-9]{1,9}", name)]
        if len(set(numbers)) < len(senders):
            numbers = list(range(len(senders)))
        if max(numbers) >= nodes and not self.share_members:
            raise InvalidModelError(
                f"the workload's senders need {max(numbers) + 1:,} members, and there are {nodes}: raise nodes, "
                "or set share_members = true in the workload"
            )
        if max(numbers) >= nodes and self.regions:
            return _shared_within(self.regions, nodes)
        return [number % nodes for number in numbers]

    def application(self, name: ProcessId, roster: Roster, seed: int) -> Application:
        """Return the application at `name`. One that joins later sends nothing."""
        parts = _parts(self, len(roster))
        return _Replayer(shelved(self.digest), parts[roster.slots.get(name, -1)], self)


def _shared_within(regions: Sequence[str], nodes: int) -> list[int]:
    """Return the member of each sender, given its region. Only senders of one region share a member."""
    members: dict[str, list[int]] = {region: [] for region in regions}
    if len(members) > nodes:
        raise InvalidModelError(f"the workload's senders are in {len(members)} regions: raise nodes from {nodes}")
    senders = Counter(regions)
    for member in range(nodes):
        busiest = min(members, key=lambda region: len(members[region]) / senders[region])
        members[busiest].append(member)
    turns = {region: cycle(numbers) for region, numbers in members.items()}
    return [next(turns[region]) for region in regions]


class _Part(NamedTuple):
    """What one member does of a recording."""

    messages: array[int]
    topics: set[int]


@lru_cache(maxsize=2)
def _parts(workload: Recorded, nodes: int) -> list[_Part]:
    """Return the part of each member, and last that of a joiner."""
    recording = shelved(workload.digest)
    members = workload.members_of_senders(nodes)
    parts = [_Part(array("q"), set()) for _ in range(nodes + 1)]
    for number, sender in enumerate(recording.sender):
        parts[members[sender]].messages.append(number)
    if workload.subscribers == "all" or (workload.subscribers is None and recording.readers is None):
        everything = set(range(len(recording.topics)))
        return [part._replace(topics=everything) for part in parts]
    if workload.subscribers is None:
        for member, topics in zip(members, recording.readers or (), strict=True):
            parts[member].topics.update(topics)
        return parts
    for part in parts:
        answered = (cause for number in part.messages for cause in recording.causes_of(number))
        part.topics.update(recording.topic[number] for number in (*part.messages, *answered))
    return parts


class _Replayer:
    """Sends the messages of one member. One that waits for a cause holds back no other, unless that answers it."""

    def __init__(self, recording: Recording, part: _Part, workload: Recorded) -> None:
        self._recording = recording
        self._part = part
        self._workload = workload
        self._next = 0
        """The position in the part of the first message that was not due yet."""
        self._absent = {cause for number in part.messages for cause in recording.causes_of(number)}
        """The causes of this member's messages that it has neither received nor sent, or still thinks about."""
        self._answers: dict[int, list[int]] = {}
        """By absent cause, the messages that are due and wait for it."""
        self._lacking: dict[int, int] = {}
        """By waiting message, the number of its absent causes."""

    def start(self, host: SimulatedHost) -> None:
        for topic in filter(None, (self._recording.topics[number] for number in sorted(self._part.topics))):
            host.subscribe(topic)
        self._send_due(host)

    def receive(self, host: SimulatedHost, event: Event) -> None:
        if isinstance(event, Delivered) and self._absent and len(payload := event.message.payload) >= NUMBER_BYTES:
            self._send(host, self._answers_to(host, int.from_bytes(payload[:NUMBER_BYTES])))

    def _send_due(self, host: SimulatedHost) -> None:
        messages = self._part.messages
        while self._next < len(messages) and not host.leaving:
            number = messages[self._next]
            if (wait_ns := self._workload.due_ns(self._recording.time_ns[number]) - host.now_ns()) > 0:
                host.call_after(wait_ns, lambda: self._send_due(host))
                return
            self._next += 1
            if absent := self._absent.intersection(self._recording.causes_of(number)):
                self._lacking[number] = len(absent)
                for cause in absent:
                    self._answers.setdefault(cause, []).append(number)
            else:
                self._send(host, [number])

    def _answers_to(self, host: SimulatedHost, cause: int) -> list[int]:
        """Return the messages to send now that `cause` is here. With a think time, a timer sends them instead."""
        if not self._workload.think_ns:
            return self._released_by(cause)
        if cause in self._absent:
            host.call_after(self._workload.think_ns, lambda: self._send(host, self._released_by(cause)))
        return []

    def _released_by(self, cause: int) -> list[int]:
        """Note that a message is here, and return the waiting ones that have lacked only it."""
        self._absent.discard(cause)
        released = []
        for number in self._answers.pop(cause, ()):
            self._lacking[number] -= 1
            if not self._lacking[number]:
                del self._lacking[number]
                released.append(number)
        return released

    def _send(self, host: SimulatedHost, numbers: list[int]) -> None:
        recording = self._recording
        ready = deque(numbers)
        while ready and not host.leaving:
            number = ready.popleft()
            size = recording.payload_bytes[number]
            head = number.to_bytes(NUMBER_BYTES) if size >= NUMBER_BYTES else b""
            due_ns = self._workload.due_ns(recording.time_ns[number])
            host.send_row(
                head + host.filler(size - len(head)), recording.topics[recording.topic[number]], number, due_ns
            )
            ready += self._answers_to(host, number)
