"""Checks the messages that a reader has found, and makes a `Recording` of them."""

import re
from array import array
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Final

from causalcast.lab.model.recording import Recording
from causalcast.lab.model.workloads import NUMBER_BYTES
from causalcast.model import TopicError
from causalcast.protocols.topics import check_topic
from causalcast.runtime.limits import FRAME_LIMIT
from causalcast.simulation import InvalidModelError

MOST_MESSAGES: Final = 10_000_000
"""The most messages of one recording. The driver needs about 550 bytes for each while it reads them."""


class RecordingBuilder:
    """Collects messages in any order. Its methods raise `InvalidModelError`, which names the place in the file."""

    def __init__(self, path: object) -> None:
        self._path = path
        self._times: list[int] = []
        self._senders: list[str] = []
        self._sizes = array("q")
        self._topics = array("q")
        self._topic_numbers: dict[str, int] = {}
        self._sender_names: dict[str, str] = {}
        self._regions: dict[str, list[str]] = {}
        self._positions: dict[Hashable, int] = {}
        self._answers: dict[int, tuple[str, Sequence[Hashable]]] = {}
        """By the position of each message that answers others, its place and their ids."""

    def add(
        self,
        where: str,
        name: Hashable | None,
        time_ns: int,
        sender: str,
        size: int,
        topic: str,
        after: Sequence[Hashable],
    ) -> None:
        """Add a message, whose id is `name`."""
        position = len(self._times)
        if position >= MOST_MESSAGES:
            raise InvalidModelError(f"{self._path} has more than {MOST_MESSAGES:,} messages: replay a part of it")
        if name is not None and self._positions.setdefault(name, position) != position:
            raise InvalidModelError(f"{where}: an earlier message has the id {name!r} too; give each its own")
        if not sender:
            raise InvalidModelError(f"{where}: the sender is missing")
        if not 0 <= size <= FRAME_LIMIT:
            raise InvalidModelError(f"{where}: a message has 0 to {FRAME_LIMIT:,} bytes, not {size:,}")
        self._times.append(time_ns)
        self._senders.append(self._sender_names.setdefault(sender, sender))
        self._sizes.append(size)
        self._topics.append(self._topic_number(where, topic))
        if after:
            self._answers[position] = where, after

    def place(self, sender: str, region: str) -> None:
        """Note the region that a row gives its sender. Two are enough to show that the rows disagree."""
        regions = self._regions.setdefault(sender, [])
        if region and region not in regions and len(regions) <= 1:
            regions.append(region)

    def build(self, advice: str, readers: Mapping[str, Collection[str]] | None = None) -> Recording:
        """Return the recording. `advice` is for a cause that is missing. `readers` has the topics of each process."""
        times = self._times
        if not times:
            raise InvalidModelError(f"{self._path} has no messages")
        if max(times) - min(times) >= 2**62:
            raise InvalidModelError(f"{self._path}: the times span more than a century; check their unit")
        causes = self._causes(advice)
        self._refuse_cycles(causes)
        for cause in (cause for each in causes.values() for cause in each):
            self._sizes[cause] = max(self._sizes[cause], NUMBER_BYTES)
        order = sorted(range(len(times)), key=times.__getitem__)
        numbers = array("q", bytes(8 * len(order)))
        for number, position in enumerate(order):
            numbers[position] = number
        senders = sorted({*self._sender_names, *(readers or ())}, key=_natural)
        sender_numbers = {name: number for number, name in enumerate(senders)}
        read = [sorted(readers.get(name, ())) for name in senders] if readers is not None else []
        topics = sorted({*self._topic_numbers, *(topic for each in read for topic in each)})
        topic_numbers = {name: number for number, name in enumerate(topics)}
        renumbered = [topic_numbers[name] for name in self._topic_numbers]
        found = Recording(senders, topics, [[topic_numbers[topic] for topic in each] for each in read] or None)
        found.regions = {name: self._regions.get(name, []) for name in senders}
        for position in order:
            found.time_ns.append(times[position] - times[order[0]])
            found.sender.append(sender_numbers[self._senders[position]])
            found.payload_bytes.append(self._sizes[position])
            found.topic.append(renumbered[self._topics[position]])
            found.causes.extend(sorted(numbers[cause] for cause in causes.get(position, ())))
            found.cause_ends.append(len(found.causes))
        return found

    def _topic_number(self, where: str, topic: str) -> int:
        if topic and topic not in self._topic_numbers:
            try:
                check_topic(topic)
            except TopicError as error:
                raise InvalidModelError(f"{where}: {error}") from None
        return self._topic_numbers.setdefault(topic, len(self._topic_numbers))

    def _causes(self, advice: str) -> dict[int, tuple[int, ...]]:
        causes = {}
        for position, (where, names) in self._answers.items():
            for name in (name for name in names if name not in self._positions):
                raise InvalidModelError(f"{where}: this message comes after {name!r}, which is not there; {advice}")
            causes[position] = tuple({self._positions[name] for name in names})
        return causes

    def _refuse_cycles(self, causes: Mapping[int, Sequence[int]]) -> None:
        """Search depth first from each message that has causes. A message of a cycle would never be sent."""
        is_open: dict[int, bool] = {}
        for start in causes:
            path = [] if start in is_open else [(start, iter(causes[start]))]
            while path:
                position, left = path[-1]
                is_open[position] = True
                cause = next((each for each in left if each in causes and is_open.get(each, True)), None)
                if cause is None:
                    is_open[path.pop()[0]] = False
                elif cause in is_open:
                    where = self._answers[cause][0]
                    raise InvalidModelError(f"{where}: this message comes after itself, directly or through others")
                else:
                    path.append((cause, iter(causes[cause])))


def _natural(name: str) -> tuple[list[tuple[int, str]], str]:
    """A key by which `user2` sorts before `user10`."""
    return [(len(part) if part.isdecimal() else 0, part) for part in re.split(r"(\d+)", name)], name
