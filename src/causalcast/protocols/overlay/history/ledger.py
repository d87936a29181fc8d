"""The record of what a member of an overlay has delivered: a count for each origin, and the latest messages.

`safelinks` owns one `Ledger`. It compares the counts with a new neighbour's, and retransmits the messages that the
neighbour lacks. `retention` has the bounds. Invariant: each origin's messages are recorded in the order of their
numbers, so one count stands for all of them.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import accumulate, chain, islice
from operator import attrgetter
from typing import Final

from causalcast.model import ProcessId
from causalcast.protocols.overlay.history.identity import MessageId
from causalcast.protocols.overlay.history.retention import Retention
from causalcast.protocols.overlay.path import PathMessage

_payload_of: Final = attrgetter("payload")


def payload_bytes(messages: Iterable[PathMessage]) -> int:
    """Return the total size of the payloads."""
    return sum(map(len, map(_payload_of, messages)))


class Ledger:
    """The record of one process's deliveries: a message count for each origin, and the latest messages.

    A count is enough where an origin's messages arrive in order (Nédelec 2018, section 3.4). Origins that are silent
    for long become dormant, but only after their messages are dropped, so a process always recognizes a retransmission
    of a message that it has had. The kept messages of one origin are consecutive and end at its count.

    Own messages that nobody else is known to have do not expire, if the host asks for that: see `hold_beyond`.
    """

    __slots__ = (
        "_aged", "_bytes", "_confirmed", "_dormant", "_held", "_kept", "_old", "_owner", "_periods", "_retention",
        "_skipped", "exposed", "position", "recent",
    )  # fmt: skip

    def __init__(self, retention: Retention) -> None:
        self._retention = retention
        self._kept: deque[PathMessage] = deque()
        self._bytes = 0
        self._aged = 0
        """How many of the retained messages, counted from the oldest, arrived before the current retention period."""
        self.recent: dict[ProcessId, int] = {}
        """The message counts of the recently active origins. Other classes change them only as `keep_all` describes."""
        self._old: dict[ProcessId, int] = {}
        self._dormant: dict[ProcessId, int] = {}
        self._skipped: dict[ProcessId, int] = {}
        """By origin, the number of the last message that was skipped as lost."""
        self._periods = 0
        self._owner: ProcessId | None = None
        self._confirmed = 0
        self._held: deque[PathMessage] = deque()
        """Own messages that have left the retransmission buffer, and that no other member is known to have."""
        self.exposed = 0
        """The number of the latest own message that may have reached another process."""
        self.position = 0
        """How many messages were recorded, which serves as a position in the history.

        A skip over lost messages adds more than the buffer ever holds, so `counts_at` cannot look past it.
        """

    def count(self, origin: ProcessId) -> int:
        """The number of the latest message of `origin`; 0 if none is known."""
        return self.recent.get(origin) or self._old.get(origin) or self._dormant.get(origin, 0)

    def is_already_counted(self, origin: ProcessId, counter: int) -> bool:
        """Whether an unexpected message already counts as delivered, because it was skipped as lost."""
        return counter <= self._skipped.get(origin, 0)

    def add(self, message: PathMessage) -> None:
        """Count a delivered message, and keep it for retransmission."""
        if message.origin in self.recent:
            self.recent[message.origin] = message.counter
        else:
            self.jump(message.origin, message.counter)
        kept = self._kept
        most = self._retention
        kept.append(message)
        self.position += 1
        self._bytes += len(message.payload)
        while len(kept) > 2 * most.messages or (self._bytes > most.payload_bytes and len(kept) > 1):
            self._drop()

    def keep_all(self, messages: list[PathMessage]) -> None:
        """Keep delivered `messages` for retransmission. The caller has already raised their counts in `recent`."""
        kept = self._kept
        most = self._retention
        kept.extend(messages)
        self.position += len(messages)
        dropped = [kept.popleft() for _ in range(len(kept) - 2 * most.messages)]
        self._bytes += payload_bytes(messages) - payload_bytes(dropped)
        self._aged = max(self._aged - len(dropped), 0)
        self._held.extend([each for each in dropped if each.counter > self._confirmed and each.origin == self._owner])
        while self._bytes > most.payload_bytes and len(kept) > 1:
            self._drop()

    def inherit(self, past: list[PathMessage]) -> None:
        """Put the `past` messages, received when joining, at the old end of the retransmission buffer if they fit."""
        firsts = {message.origin: message.counter for message in reversed(self._kept)}
        for message in reversed(past):
            size = self._bytes + len(message.payload)
            if len(self._kept) >= 2 * self._retention.messages or size > self._retention.payload_bytes:
                return
            if message.counter + 1 == firsts.get(message.origin, self.count(message.origin) + 1):
                firsts[message.origin] = message.counter
                self._kept.appendleft(message)
                self._bytes = size

    def hold_beyond(self, owner: ProcessId, confirmed: int) -> None:
        """Retain the messages of `owner` whose numbers exceed `confirmed`, however old they get."""
        self._owner = owner
        self._confirmed = confirmed
        while self._held and self._held[0].counter <= confirmed:
            self._held.popleft()

    def _drop(self) -> None:
        message = self._kept.popleft()
        self._bytes -= len(message.payload)
        if message.origin == self._owner and message.counter > self._confirmed:
            self._held.append(message)
        if self._aged:
            self._aged -= 1

    def jump(self, origin: ProcessId, counter: int) -> None:
        """Count all messages of `origin` up to `counter` as delivered."""
        self._old.pop(origin, None)
        self._dormant.pop(origin, None)
        self.recent[origin] = counter

    @property
    def origins(self) -> int:
        """How many origins are known and not dormant."""
        return len(self._old) + len(self.recent)

    @property
    def mean_bytes(self) -> int:
        """The mean size of the payloads in the retransmission buffer."""
        return self._bytes // max(len(self._kept), 1)

    def counts(self) -> tuple[MessageId, ...]:
        """Return the message count of every origin that is not dormant (long silent)."""
        return (*self._old.items(), *self.recent.items())

    @property
    def kept_count(self) -> int:
        """How many delivered messages are kept for retransmission over new links."""
        return len(self._kept)

    def counts_at(self, position: int) -> tuple[MessageId, ...]:
        """Return the message counts at an earlier `position`, or nothing if a later message was dropped. O(buffer)."""
        later = self.position - position
        if later > len(self._kept):
            return ()
        counts = dict(self.dormant() + self.counts())
        counts.update((message.origin, message.counter - 1) for message in islice(reversed(self._kept), later))
        return tuple(each for each in counts.items() if each[1])

    def dormant(self) -> tuple[MessageId, ...]:
        """Return the message counts of the dormant origins, beginning with the one that has been silent longest."""
        return tuple(self._dormant.items())

    def take_over(self, counts: Iterable[MessageId], dormant: Iterable[MessageId] = ()) -> None:
        """Adopt another process's per-origin message counts, where they are higher than the own ones."""
        self._dormant.update((origin, counter) for origin, counter in dormant if not self.count(origin))
        for origin, counter in counts:
            if counter > self.count(origin):
                self.jump(origin, counter)

    def skip(self, ends: dict[ProcessId, int]) -> None:
        """Count the messages up to `ends` as delivered, although they will never arrive. O(messages kept)."""
        self._count_skipped(ends)
        self.position += 2 * self._retention.messages + 1
        self._aged = sum(message.origin not in ends for message in islice(self._kept, self._aged))
        self._kept = deque(message for message in self._kept if message.origin not in ends)
        self._bytes = sum(len(message.payload) for message in self._kept)

    def _count_skipped(self, ends: dict[ProcessId, int]) -> None:
        self.take_over(ends.items())
        self._skipped.update(ends)

    def lacking(self, counts: Iterable[MessageId]) -> tuple[list[PathMessage], list[MessageId]]:
        """Return the kept messages that a peer with `counts` lacks, and the gaps that they cannot fill.

        `counts` include the dormant origins. The messages are in the order of delivery. Each gap is given as an origin
        and the count up to which its messages are missing.
        """
        theirs = dict(counts)
        # If the peer lists as many origins as a process can remember, it may have forgotten a long-silent origin.
        complete = len(theirs) < self._retention.dormant
        # A peer that has forgotten this process as an origin may already have delivered its old messages, so do not
        # resend them. A gap is better than a second delivery.
        doubtful = 0 if complete or self._owner in theirs else self.exposed
        kept = chain((message for message in self._held if message.counter > doubtful), self._kept)
        messages = [message for message in kept if message.counter > theirs.get(message.origin, 0)]
        before = {message.origin: message.counter - 1 for message in reversed(messages)}
        dormant = self._dormant_to_compare(theirs)
        ends = ((origin, before.get(origin, counter)) for origin, counter in (*self.counts(), *dormant))
        return messages, [(origin, end) for origin, end in ends if end > theirs.get(origin, 0)]

    def _dormant_to_compare(self, theirs: dict[ProcessId, int]) -> Iterable[MessageId]:
        """Yield the dormant origins' counts, except ones that a peer with the counts `theirs` may have forgotten.

        Processes forget the longest silent origins first. So one that still knows many origins that fell silent before
        a given one cannot have forgotten that one. The orders of two processes differ by up to the active origins.
        """
        complete = len(theirs) < self._retention.dormant
        held = {message.origin for message in islice(self._held, 1)}
        margin = 0 if complete else max(self._retention.dormant // 2, self.origins, 1)
        for origin, counter in self._dormant.items():
            if margin <= 0 or origin in theirs or origin in held:
                yield origin, counter
            margin -= origin in theirs

    def _make_dormant(self, counts: dict[ProcessId, int]) -> None:
        silent = [*self._dormant.items(), *counts.items()]
        self._dormant = dict(silent[max(len(silent) - self._retention.dormant, 0) :])

    def age(self) -> bool:
        """End a retention period, and return whether any message or origin is left to expire."""
        self._periods += 1
        while self._aged:
            self._drop()
        self._aged = len(self._kept)
        if self._periods % self._retention.forget_after == 0:
            self._make_dormant(self._old)
            self._old = self.recent
            self.recent = {}
            self._skipped = {origin: end for origin, end in self._skipped.items() if origin in self._old}
        return bool(self._kept or self._old or self.recent)

    def latest(self) -> list[PathMessage]:
        """Return the latest messages, up to `Retention.past_bytes` and oldest first, for a joiner to retransmit."""
        sizes = accumulate(len(message.payload) for message in reversed(self._kept))
        return list(islice(self._kept, sum(total > self._retention.past_bytes for total in sizes), None))

    def messages(self) -> Iterator[PathMessage]:
        """Iterate over the messages that are kept for retransmission, oldest first."""
        return iter(self._kept)

    def tables(self) -> dict[str, int]:
        """Return the number of entries in each internal table, by name."""
        return {"origins": self.origins, "kept": len(self._kept) + len(self._held), "dormant": len(self._dormant)}
