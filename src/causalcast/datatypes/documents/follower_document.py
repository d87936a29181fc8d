"""A follower's copy of all values. It applies a member's stream, and turns its own batches into requests.

A follower has no tags and no stability. A record says what its batch has `missed` of its member's batches, and has the
epoch, so the follower merges and settles as a member does. Source: ours.

A follower may be *ahead* of a new member. For example, it has paris:1 to paris:7 when paris dies, and tokyo has only up
to paris:5. Tokyo's next batch has missed nothing at tokyo, but here it has missed paris:6 and 7. So the follower adds
`paris: 5` to its `missed`. If paris comes back, the stream brings paris:6 and 7, and the follower skips them. If paris
is evicted, they are lost. Whoever is in epoch e has all batches of epoch e - 2, so two epochs later the follower knows
that, and takes a new copy.

A group that is restored from a backup uses numbers twice. So wherever the stream has as many batches of an origin as
the follower, the two also compare the clock of that origin's last write.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final, Literal, NamedTuple, NoReturn, cast, override

from msgspec.structs import asdict, replace

from causalcast.datatypes.core.batch import Batch, FollowerBatch, parse
from causalcast.datatypes.core.errors import FormatError, UnsupportedByFollowerError
from causalcast.datatypes.core.shared import Path
from causalcast.datatypes.core.timeline import context_of
from causalcast.datatypes.crdts.items import ItemSequence
from causalcast.datatypes.crdts.map import TYPES
from causalcast.datatypes.crdts.sequence import Sequence
from causalcast.datatypes.documents.document import Document, DocumentHost, _Draft
from causalcast.datatypes.documents.empty_batches import EmptyBatches
from causalcast.datatypes.documents.storage import LogRecord, top_keys
from causalcast.datatypes.documents.stream import FORGOTTEN, LogRecords, StreamOffer, StreamPosition
from causalcast.datatypes.documents.versions import Versions

ORIGIN: Final = "(follower)"
"""The origin of a follower's batches, until a member makes them its own. No member can have this name."""


class Request(NamedTuple):
    """A batch that was written on `document`, and undone there."""

    document: FollowerDocument
    payload: bytes
    keys: set[str]
    """The top-level keys that it writes."""


class _NoVersions:
    """Stands in for `Versions`. An edit against a version needs the characters' final identifiers at once."""

    def locate_deleted(self, *_: object) -> None:
        return None

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise UnsupportedByFollowerError("a follower has no versions of a text; use version() and edit() at a replica")

    take = find = extend = _refuse


class FollowerDocument(Document):
    """The values that a member's `rows` stand for at the point `position` of its stream. Raises `FormatError`.

    It has every batch of the stream so far. Of each origin in `_ahead` it has more.
    """

    removes_unseen = True

    def __init__(self, rows: dict[str, bytes], position: StreamPosition, host: DocumentHost) -> None:
        super().__init__(ORIGIN, rows, host)
        self.storage.defers = True
        self.versions = cast("Versions", _NoVersions())
        self.empty_batches = EmptyBatches(remembered=2)  # only a member's status needs them
        self.history = object()
        """What this copy shares with the copies whose writes it has all of. Their requests still hold."""
        self.has_diverged = False
        """Whether a stream has shown that this copy has another history. Only a new copy helps then."""
        self._ahead: dict[str, tuple[int, int]] = {}
        """For each origin of which this copy has more than the stream: the stream's count and last write's clock."""
        timeline = self.timeline
        self._forgotten = dict.fromkeys(origin for origin in timeline.seen if origin not in position.counts)
        """The former members that some member has forgotten. This copy is not ahead because of them."""
        self._permitted: _Draft | None = None
        self._request: Request | None = None
        self._portable: dict[int, Any] = {}
        """By the `id` of an edit of the open batch, the form in which a member gets it."""
        self._repairs: list[tuple[Path, int, int]] = []
        """`FollowerBatch.repairs` of the open batch."""
        timeline.seen |= position.counts
        timeline.written |= position.written
        timeline.reach(position.epoch)
        self._forget(position.forgotten)
        self._release_reserved()

    # ------------------------------------------------------------------ the stream

    @property
    def is_ahead(self) -> bool:
        """Whether this copy has batches that the stream has not brought."""
        return bool(self._ahead)

    @property
    def is_ahead_by_writes(self) -> bool:
        """Whether one of those batches is a write. A write that the member made now would not follow it."""
        return any(clock != self.timeline.written.get(origin, 0) for origin, (_, clock) in self._ahead.items())

    def way_to(self, offer: StreamOffer, epoch: int) -> Literal["stream", "copy", "none"]:
        """Return how a member of this group can serve this copy, which was in `epoch` when it asked for the offer."""
        end = offer.end
        if self._has_other_history(offer, epoch):
            return "copy" if offer.is_current else "none"  # a lone member may be the one that was restored
        ahead = self._origins_beyond(end, end)
        lost = [origin for origin in ahead if self._is_lost(origin, end.epoch)]
        if offer.start is not None and not lost:
            return "stream"
        return "copy" if len(lost) == len(ahead) else "none"

    def is_within(self, offer: StreamOffer, epoch: int) -> bool:
        """Return whether a member of this group has every write of this copy. The arguments are those of `way_to`."""
        end = offer.end
        written = self.timeline.written
        beyond = self._origins_beyond(end, end)
        lacks_writes = any(end.written.get(origin, 0) != written.get(origin, 0) for origin in beyond)
        return not (lacks_writes or self._has_other_history(offer, epoch))

    def resume(self, offer: StreamOffer) -> None:
        """Expect the stream from the start of an offer on."""
        start = offer.start
        assert start is not None
        beyond = self._origins_beyond(start, offer.end)
        self._ahead = {origin: (start.counts.get(origin, 0), start.written.get(origin, 0)) for origin in beyond}
        self._forget(offer.end.forgotten)

    def follow(self, message: LogRecords) -> bool:
        """Apply the next records, and return whether the stream can go on. An open batch is undone.

        Raises `FormatError` for a record that cannot be applied, and has then applied those before it.
        """
        self.interrupt()
        if not all(map(self._take, message.records)) or self._has_lost(message.epoch):
            return False
        self.timeline.reach(message.epoch)
        if message.forgotten:
            self._forget(message.forgotten)
        return True

    @override
    def send_empty(self, note: bytes = b"", name: str = "") -> None:
        """Do nothing, since the members end the epochs."""

    def _take(self, record: LogRecord) -> bool:
        """Apply or skip one record, and return whether the stream can go on."""
        origin = record.origin
        timeline = self.timeline
        batch = parse(record.payload)
        if origin in self._ahead:
            clock = batch.clock if batch.steps else self._ahead[origin][1]
            self._ahead[origin] = record.counter, clock
            if record.counter >= timeline.seen[origin]:
                del self._ahead[origin]
                self.has_diverged = clock != timeline.written.get(origin, 0)
            return not self.has_diverged
        if self._has_lost(batch.epoch):
            return False
        if batch.steps and batch.epoch <= timeline.epoch - 2:  # this copy has all of the group's batches of that epoch
            self.has_diverged = True
            return False
        missed = {each: count for each, (count, _) in self._ahead.items()} | record.missed
        self._apply_record(record, batch, missed)
        return True

    def _apply_record(self, record: LogRecord, batch: Batch, missed: Mapping[str, int]) -> None:
        payload = record.payload
        if self._reserved and batch.steps:  # late removals, which holders have left out already
            steps = [step for step in batch.steps if not self._writes_reserved(Batch(0, 0, 0, [step]))]
            batch = replace(batch, steps=steps)
            payload = batch.payload()
            self.timeline.written[record.origin] = batch.clock
        recorder = self._recorder()
        try:
            context = context_of(record.origin, record.counter, batch.clock, batch.epoch, missed)
            self._apply(batch.steps, context, recorder)
        except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
            self.storage.restore(top_keys(batch))
            self.has_diverged = True
            raise FormatError(f"batch {record.origin}:{record.counter} cannot be applied ({error!r:.120})") from error
        self._record(context, batch, payload, recorder, "")
        if batch.note:
            self._release_reserved()

    def _writes_reserved(self, batch: Batch) -> bool:
        return any(key[1:] in self._reserved for key in top_keys(batch))

    def _release_reserved(self) -> None:
        """Drop what was written under a name while it was being reserved. Only some members still have that."""
        self.storage.release([code + name for name in self._reserved for code in TYPES])

    def _origins_beyond(self, position: StreamPosition, end: StreamPosition) -> list[str]:
        """Return the origins of which this copy has more than a position of a stream that has reached `end`."""
        counts = position.counts
        beyond = (origin for origin, count in self.timeline.seen.items() if count > counts.get(origin, 0))
        return [origin for origin in beyond if origin in end.counts or origin not in self._forgotten]

    def _has_other_history(self, offer: StreamOffer, epoch: int) -> bool:
        # A batch of epoch e - 1 was stable before anybody entered e, so no member of that history is below e - 1.
        is_behind = offer.end.epoch < epoch - 1
        return self.has_diverged or is_behind or any(map(self._differs_at, (offer.end, offer.start)))

    def _differs_at(self, position: StreamPosition | None) -> bool:
        """Return whether a position has as many batches of some origin as this copy, but another last write."""
        if position is None:
            return False
        timeline = self.timeline
        level = (origin for origin, count in position.counts.items() if count == timeline.seen.get(origin))
        return any(position.written.get(origin, 0) != timeline.written.get(origin, 0) for origin in level)

    def _is_lost(self, origin: str, epoch: int) -> bool:
        """Return whether the last batch of an origin is lost, given that a member in `epoch` lacks it."""
        return self.timeline.recent.get(origin, self.timeline.horizon) <= epoch - 2

    def _has_lost(self, epoch: int) -> bool:
        return any(self._is_lost(origin, epoch) for origin in self._ahead)

    def _forget(self, counts: Mapping[str, int]) -> None:
        """Note former members that a member has forgotten. Their counts stay for a while, for slower members."""
        seen = self.timeline.seen
        self._forgotten |= dict.fromkeys(origin for origin, count in counts.items() if seen.get(origin) == count)
        oldest = list(islice(self._forgotten, max(0, len(self._forgotten) - 2 * FORGOTTEN)))
        for origin in oldest:
            if origin not in self._ahead:
                del self._forgotten[origin]
                self.timeline.forget(origin)

    # ------------------------------------------------------------------ writes

    @property
    def is_drafting(self) -> bool:
        """Whether the open batch is one of `drafting`."""
        return self._draft is not None and self._draft is self._permitted

    @contextmanager
    def drafting(self) -> Iterator[None]:
        """Run the block as a batch that is undone at its end. `take_request` then returns what it has written."""
        with self.batch():
            self._permitted = self._draft
            yield

    @override
    def write(self, path: Path, operation: Any) -> None:
        state = self.read(path)
        portable = _portable(state, operation) if isinstance(state, Sequence) else None
        super().write(path, operation)
        if portable is not None:
            self._portable[id(operation)] = portable

    @override
    def reset(self, path: Path) -> None:
        """Remove what is at a path. If this copy has nothing there, the member is still asked to remove what it has."""
        is_seen = self.read(path[:-1]).has_state(path[-1])
        super().reset(path)
        if not is_seen:
            self._host.check_write()
            assert self._draft is not None
            self.close_steps()
            self._draft.batch.steps.append((path[:-1], [(path[-1], TYPES[path[-1][0]]().observed())]))

    @contextmanager
    @override
    def repairing(self, path: Path) -> Iterator[None]:
        """Note the steps of the block, so that a member that has the repair already can leave them out."""
        assert self._draft is not None
        batch = self._draft.batch
        self.close_steps()
        start = len(batch.steps)
        yield
        self.close_steps()
        if len(batch.steps) > start:
            self._repairs.append((path, start, len(batch.steps)))

    def take_request(self) -> Request | None:
        """Return the batch that has just ended, once, unless it has written nothing."""
        request = self._request
        self._request = None
        return request

    @override
    def _close(self, draft: _Draft) -> None:
        self._draft = None
        self._permitted = None
        if draft.batch.steps:
            steps = [(path, [self._portable.get(id(each), each) for each in step]) for path, step in draft.batch.steps]
            defaults = tuple(self._standing_defaults(draft))
            batch = replace(draft.batch, steps=steps, defaults=defaults, expired=tuple(draft.expired))
            batch = FollowerBatch(**asdict(batch), repairs=tuple(self._repairs))
            self._undo(draft)
            self._request = Request(self, batch.payload(), top_keys(batch))

    @override
    def _undo(self, draft: _Draft) -> None:
        self._portable = {}
        self._repairs = []
        super()._undo(draft)


def _portable(state: Sequence, operation: Any) -> Any:
    """Return an edit that is not applied yet, so that it names only items and visible characters.

    An edit may name a tombstone, or the element that a move has made. A member may have dropped those by now, since it
    does not wait for its followers. So an insert or a move names the visible neighbour to its left instead.
    """
    owner = state.owner if isinstance(state, ItemSequence) else None
    if len(operation) == 1:
        if owner is None:
            return operation
        items = (owner((author, number)) for author, first, end in operation[0] for number in range(first, end))
        return ([(author, number, number + 1) for author, number in items],)
    number, content, is_right, author, parent, *moved = operation
    if (chunk := state.chunk_of((author, parent)) if author else None) is None:
        return operation
    index = state.chunks.index(chunk) + (parent - chunk.start + is_right if chunk.size else 0)
    if not index:
        return number, content, True, "", 0, *moved
    chunk, offset = state.chunks.at(index - 1)
    left = chunk.author, chunk.start + offset
    return number, content, True, *(left if owner is None else owner(left)), *moved
