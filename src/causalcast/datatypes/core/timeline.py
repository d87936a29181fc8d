"""The order of batches: hybrid clock, happens-before, and stability counted in epochs.

A *batch* is the operations of one message. Beside its tag it carries two numbers:

- A hybrid clock reading (Kulkarni et al. 2014): wall time, but later than every reading its author has seen.
- An *epoch*. A member's epoch is the greatest it has received, plus one once a batch of that epoch is stable there.

When a batch is stable, all that is concurrent with it has been delivered. So a batch of epoch e has seen every batch
of epoch e - 2 or less, and a member in epoch e receives only batches of epoch e - 1 or more. Everything up to its
*horizon* e - 3 is therefore stable and complete, and may lose its timestamp. As in epoch-based memory reclamation, one
integer replaces a record of what each unstable message touched, which would grow while a member is away.

An author's increments within an epoch are one running sum, and all members agree where that sum ends, even if the
author is evicted. To complete the three rounds, each member of an idle group sends up to three empty batches.
"""

import base64
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self, TypeAlias, override

import msgspec

from causalcast.datatypes.core.errors import FormatError, TokenError
from causalcast.model import ProcessId, RawDot, Tag

Timestamp: TypeAlias = bytes
"""The mark of a batch on an unsettled operation: clock (7 bytes), counter (6), epoch (5), origin, optional label.

`<` on timestamps is the *arbitration order*: total, and consistent with happens-before, but for defaults and
`Timeline.begin_now`. A timestamp is packed because each changed value holds one for as long as a member is away.
"""

HORIZON_LAG = 3
MAX_CLOCK = 2**56 - 1
DEFAULT_CLOCKS = 2**43
"""The readings below this one, which is in April 1970, are those of defaults: see `default_clock`."""
FUTURE_US = 5_000_000
"""A reading that is so far ahead of a member's time of day came from a wrong clock."""
TOKEN_EPOCHS = HORIZON_LAG + 1
"""The batches that a token counts are at most so many epochs beyond its horizon."""
MAX_EPOCH = 2**40 - 1
MAX_TOKEN_CHARACTERS = 1 << 20
_TOKEN_PREFIX = "t1."
_COUNTER_AT = 7
EPOCH_AT = 13
ORIGIN_AT = 18
LABEL_MARK = b" "  # no member's name has one


def clock_of(timestamp: Timestamp) -> int:
    """Return the hybrid clock reading of a timestamp, in microseconds."""
    return int.from_bytes(timestamp[:_COUNTER_AT])


def default_clock(now_us: int) -> int:
    """Return the clock of a batch of defaults. It loses to every concurrent assignment, and to every earlier default.

    Such a batch breaks the rule that arbitration follows happens-before. A register does not depend on that rule, since
    an assignment removes those that it has seen. Every release arbitrates by the clock, so no new format is needed.
    """
    return max(1, DEFAULT_CLOCKS - 1 - now_us // 1000)


def seconds_of(clock: int) -> float:
    """Return the time at which a batch with this clock was written, in seconds since 1970."""
    return clock / 1e6 if clock >= DEFAULT_CLOCKS else (DEFAULT_CLOCKS - 1 - clock) / 1e3


def epoch_of(timestamp: Timestamp) -> int:
    """Return the epoch of a timestamp."""
    return int.from_bytes(timestamp[EPOCH_AT:ORIGIN_AT])


def dot_of(timestamp: Timestamp) -> RawDot:
    """Return the dot of the message that a timestamp stands for."""
    return timestamp[ORIGIN_AT:].partition(LABEL_MARK)[0].decode(), int.from_bytes(timestamp[_COUNTER_AT:EPOCH_AT])


def series_of(timestamp: Timestamp) -> bytes:
    """Return the `Context.series` of a timestamp."""
    return timestamp[EPOCH_AT:]


def label_of(timestamp: Timestamp) -> bytes:
    """Return the label given by `Context.labelled`, or nothing."""
    return timestamp[ORIGIN_AT:].partition(LABEL_MARK)[2]


class Context(msgspec.Struct, eq=False, gc=False):
    """The batch that is being applied, as its operations see it.

    Operations ask `saw` to tell their past from what is concurrent.

    `missed` has, for each origin of which more is applied here than the batch has seen, how much it has seen.
    """

    origin: ProcessId
    counter: int
    clock: int
    epoch: int
    missed: Mapping[ProcessId, int]
    timestamp: Timestamp
    series: bytes
    """Epoch, origin and label: additions of one series form one running sum."""

    @property
    def horizon(self) -> int:
        """The author's horizon. It holds at every member that applies this batch."""
        return self.epoch - HORIZON_LAG

    def saw(self, timestamp: Timestamp) -> bool:
        """Return whether an operation applied earlier happened before the current one."""
        if not self.missed:
            return True
        origin, counter = dot_of(timestamp)
        return counter <= self.missed.get(origin, counter)

    def labelled(self, label: bytes) -> Context:
        """Return the same batch with a label in its timestamp, by which its operations can be found again."""
        mark = LABEL_MARK + label
        return msgspec.structs.replace(self, timestamp=self.timestamp + mark, series=self.series + mark)


def context_of(origin: ProcessId, counter: int, clock: int, epoch: int, missed: Mapping[ProcessId, int]) -> Context:
    """The context of a batch."""
    series = _series(epoch, origin)
    return Context(origin, counter, clock, epoch, missed, (clock << 48 | counter).to_bytes(EPOCH_AT) + series, series)


def _series(epoch: int, origin: ProcessId) -> bytes:
    # Not cached: small objects that outlive a burst of writes keep Python's allocator from giving its memory back.
    return epoch.to_bytes(ORIGIN_AT - EPOCH_AT) + origin.encode()


class Token(msgspec.Struct, frozen=True, array_like=True):
    """A causal cut: the batches up to `counts`, and all up to the epoch `horizon`. `str` gives URL-safe text."""

    group: str
    horizon: int
    counts: dict[ProcessId, int]
    began: tuple[int, ...] = ()
    """`Timeline.began` of the origins in `counts`; 0 or nothing where it is unknown."""

    @override
    def __str__(self) -> str:
        body = msgspec.msgpack.encode(self)
        return _TOKEN_PREFIX + base64.urlsafe_b64encode(body + zlib.crc32(body).to_bytes(4)).decode().rstrip("=")

    @classmethod
    def parse(cls, text: str, group: str) -> Self:
        """Return the token written as `text`. Raises `TokenError` if it is damaged or not of `group`."""
        damaged = TokenError(f"{text!r:.60} is not a token; pass the whole text that a member of the group gave")
        if not isinstance(text, str) or len(text) > MAX_TOKEN_CHARACTERS or not text.startswith(_TOKEN_PREFIX):
            raise damaged
        try:
            data = base64.urlsafe_b64decode(text.removeprefix(_TOKEN_PREFIX) + "==")
            token = msgspec.msgpack.decode(data[:-4], type=cls)
        except ValueError, msgspec.DecodeError:
            raise damaged from None
        if zlib.crc32(data[:-4]).to_bytes(4) != data[-4:]:
            raise damaged
        if token.group != group:
            raise TokenError(f"the token belongs to group {token.group!r:.80}, not {group!r}; use it in its own group")
        return token

    def includes(self, origin: ProcessId, counter: int, epoch: int) -> bool:
        """Return whether a batch lies within the cut."""
        return epoch <= self.horizon or counter <= self.counts.get(origin, 0)


class _StoredTimeline(msgspec.Struct, array_like=True):
    clock: int = 0
    epoch: int = 0
    seen: dict[ProcessId, int] = {}
    recent: dict[ProcessId, int] = {}
    awaited: dict[ProcessId, int] = {}
    began: dict[ProcessId, int] = {}
    written: dict[ProcessId, int] = {}


@dataclass(slots=True)
class Timeline:
    """The batches that a member has applied. Each costs O(members that wrote lately).

    `clock` and `epoch` never fall. Every batch up to the epoch `horizon` is applied here and stable. Only the origins
    in `recent` can have batches that a newly delivered one has not seen.
    """

    clock: int = DEFAULT_CLOCKS
    """The latest clock reading that was seen. It begins above the clocks of defaults, whatever the wall clock says."""
    epoch: int = 0
    """The epoch that this member's next batch will have."""
    seen: dict[ProcessId, int] = field(default_factory=dict)
    """The number of batches of each origin that has written, unless it was forgotten, see `FormerMembers`."""
    recent: dict[ProcessId, int] = field(default_factory=dict)
    """The epoch of each origin's last batch, while that is beyond the horizon."""
    awaited: dict[ProcessId, int] = field(default_factory=dict)
    """Each origin's first batch in the current epoch. The epoch ends when one of them is stable."""
    began: dict[ProcessId, int] = field(default_factory=dict)
    """The clock of each origin's first batch. It tells apart two runs of a group that have the same names."""
    written: dict[ProcessId, int] = field(default_factory=dict)
    """The clock of each origin's last batch with operations. A follower notices by it that a count was used twice."""
    _series: dict[ProcessId, bytes] = field(default_factory=dict, compare=False)
    """`Context.series` of the origins that wrote in the current epoch. Only a cache."""

    @property
    def horizon(self) -> int:
        """The last epoch whose operations may be settled."""
        return self.epoch - HORIZON_LAG

    @property
    def idle(self) -> bool:
        """Whether the epoch needs a batch to end. A member with unsettled values then sends an empty one."""
        return not self.awaited

    def begin(self, origin: ProcessId, now_us: int) -> Context:
        """Return the context of this member's next batch. Nothing may be recorded between this call and its sending."""
        clock = now_us if now_us > self.clock else self.clock + 1
        if origin not in self._series:
            return context_of(origin, self.seen.get(origin, 0) + 1, clock, self.epoch, {})
        counter = self.seen[origin] + 1
        series = self._series[origin]
        timestamp = (clock << 48 | counter).to_bytes(EPOCH_AT) + series
        return Context(origin, counter, clock, self.epoch, {}, timestamp, series)

    def begin_now(self, origin: ProcessId, now_us: int) -> Context:
        """Return the context of this member's next batch, at the time of day although `clock` is in the future.

        Otherwise one write from a clock that is an hour ahead would make all clocks mere counters for that hour, and
        the busier member would win each conflict. The batch must have no operation that `is_ordered_by_clock`. The
        others remove what they have seen by its dot, and use the clock only among concurrent operations.
        """
        return context_of(origin, self.seen.get(origin, 0) + 1, max(now_us, DEFAULT_CLOCKS), self.epoch, {})

    def begin_defaults(self, origin: ProcessId, now_us: int) -> Context:
        """Return the context of this member's next batch, if that only gives defaults to registers."""
        return context_of(origin, self.seen.get(origin, 0) + 1, default_clock(now_us), self.epoch, {})

    def context(self, tag: Tag, clock: int, epoch: int) -> Context:
        """Return the context of a delivered batch, with the applied batches that its tag has not seen as `missed`."""
        author = tag.origin
        missed = {}
        for origin in self.recent:
            if origin != author and not tag.saw((origin, self.seen[origin])):
                slot = tag.roster.slots.get(origin)
                missed[origin] = 0 if slot is None else tag.counts[slot]
        if epoch != self.epoch or author not in self._series:
            return context_of(author, tag.counter, clock, epoch, missed)
        series = self._series[author]
        timestamp = (clock << 48 | tag.counter).to_bytes(EPOCH_AT) + series
        return Context(author, tag.counter, clock, epoch, missed, timestamp, series)

    def record(self, context: Context, *, everywhere: bool = True) -> None:
        """Count a batch as applied. One that does not go `everywhere` cannot end an epoch: some never learn of it."""
        origin = context.origin
        epoch = context.epoch
        if context.clock > self.clock:  # noqa: PLR1730 - `max` takes five times as long
            self.clock = context.clock
        self.seen[origin] = context.counter
        if epoch == self.epoch and origin in self.awaited:
            return
        self.recent[origin] = epoch
        if context.counter == 1 and context.clock:
            self.began[origin] = context.clock
        if epoch > self.epoch:
            self._enter(epoch)
        if epoch == self.epoch and everywhere:
            self.awaited[origin] = context.counter
            self._series[origin] = _series(epoch, origin)

    def skip(self, origin: ProcessId, counter: int) -> None:
        """Count a batch of which this member gets only the tag. Its epoch is at most the next."""
        self.seen[origin] = counter
        self.recent[origin] = self.epoch + 1

    def follow(self, other: Timeline) -> None:
        """Become no earlier than the timeline of skipped batches whose effects are now known."""
        self.clock = max(self.clock, other.clock)
        self.reach(other.epoch)

    def reach(self, epoch: int) -> None:
        """Enter an epoch in which a member is that has no batch beyond this timeline."""
        if epoch > self.epoch:
            self._enter(epoch)

    def stable(self, dot: RawDot) -> bool:
        """Take the news that a batch is stable, and return whether that has ended the epoch."""
        first = self.awaited.get(dot[0])
        if first is None or dot[1] < first:
            return False
        self._enter(self.epoch + 1)
        return True

    def token(self, group: str) -> Token:
        """Return the cut of all that is applied. Origins that have not written lately are implied by the others."""
        counts = {origin: self.seen[origin] for origin in self.recent}
        return Token(group, self.horizon, counts, tuple(self.began.get(origin, 0) for origin in counts))

    def check(self, token: Token, me: ProcessId) -> None:
        """Raise `TokenError` if the batches applied so far at the member `me` show that a token is of another run."""
        for origin, began in zip(token.counts, token.began, strict=False):
            began_at_another_time = began and self.began.get(origin, began) != began
            is_own_and_unknown = origin == me and me not in self.seen
            if began_at_another_time or is_own_and_unknown:
                raise TokenError(
                    f"the token stands for writes of {origin} in another run of this group, which this run does not "
                    "have; discard it and take a new one"
                )

    def covers(self, token: Token) -> bool:
        """Return whether all batches of the cut are applied."""
        return not self.lacking(token)

    def lacking(self, token: Token) -> list[ProcessId]:
        """Return the origins of which the cut has batches that are not applied.

        An unknown origin has been forgotten, if this member has all epochs in which the token's batches can lie.
        """
        is_old = token.horizon + TOKEN_EPOCHS <= self.horizon
        seen = self.seen
        return [origin for origin, count in token.counts.items() if seen.get(origin, count if is_old else 0) < count]

    def forget(self, origin: ProcessId) -> None:
        """Drop what is known of a former member."""
        for table in (self.seen, self.began, self.written, self.recent):
            table.pop(origin, None)

    def dump(self) -> bytes:
        """Return the timeline as bytes, for a restart or a joiner; neither can count on old `Stable` events."""
        stored = _StoredTimeline(self.clock, self.epoch, self.seen, self.recent, {}, self.began, self.written)
        return msgspec.msgpack.encode(stored)

    @classmethod
    def load(cls, data: bytes) -> Self:
        """Return the timeline that `dump` has encoded. Raises `FormatError`."""
        try:
            return cls(*msgspec.structs.astuple(msgspec.msgpack.decode(data, type=_StoredTimeline)))
        except (ValueError, msgspec.DecodeError) as error:
            raise FormatError(f"the stored timeline is damaged ({error}); join again with a new journal") from None

    def _enter(self, epoch: int) -> None:
        self.epoch = epoch
        self.awaited = {}
        self._series = {}
        self.recent = {origin: last for origin, last in self.recent.items() if last > self.horizon}
