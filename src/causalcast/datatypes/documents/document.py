"""A document is one member's copy of all named values.

It does no I/O: batches go out, and batches and stability come in.

An operation is applied at once, so that a batch reads its own writes, and gets its tag when the batch is sent. That
tag must cover exactly what the operation saw. So anything else that reaches the document while a batch is open
undoes the batch first.
"""

import warnings
from collections.abc import Callable, Iterator, MutableMapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from itertools import islice
from typing import Any, Protocol, TypeVarTuple

from causalcast.datatypes.comparing.comparison import Comparison
from causalcast.datatypes.comparing.digests import DocumentDigests
from causalcast.datatypes.core.base import DataType
from causalcast.datatypes.core.batch import MULTICAST, Batch, parse
from causalcast.datatypes.core.errors import BatchError, FormatError, VersionError
from causalcast.datatypes.core.shared import Path
from causalcast.datatypes.core.timeline import FUTURE_US, Context
from causalcast.datatypes.crdts.map import TYPES, Map
from causalcast.datatypes.documents.changes import Change, ChangeRecorder
from causalcast.datatypes.documents.empty_batches import EmptyBatches
from causalcast.datatypes.documents.former import FormerMembers
from causalcast.datatypes.documents.holdings import RESERVES, HeldNames
from causalcast.datatypes.documents.storage import DocumentStorage, top_keys
from causalcast.datatypes.documents.undo import Undo
from causalcast.datatypes.documents.versions import Versions
from causalcast.model import CausalcastError, Dot, ProcessId, RawDot, Tag

SETTLED_AT_ONCE = 400
"""The most values that one call of `maintain` settles."""
WARNED_PATHS = 100
"""The most values of which a document reports a large copy."""

_Arguments = TypeVarTuple("_Arguments")


class DocumentHost(Protocol):
    """What a document needs of the outside: a clock, permission to be used, and a way to send."""

    def now_us(self) -> int:
        """Wall time in microseconds."""

    def check_read(self) -> None:
        """Raise if the caller may not use the document."""

    def check_write(self) -> None:
        """Raise as `check_read` does, and also if a batch could not be sent now. That spares undoing the batch."""

    def send(self, payload: bytes, name: str, /) -> None:
        """Send at once, after all that was received and nothing else; or raise, having sent nothing.

        With a `name` the message goes to its holders, and otherwise to all.
        """

    def send_sequel(self, payload: bytes, name: str, /) -> None:
        """Send a message that completes the one just sent. Unlike `send`, this is never refused for lack of room."""

    def crash(self, error: BaseException, /) -> None:
        """Store and send nothing more, and raise at each later use: `error` has left the document half changed."""


class _Draft:
    """A batch of this member that is applied, but not sent yet."""

    __slots__ = ("batch", "context", "defaults", "ended", "expired", "name", "recorder", "targets", "undo")

    def __init__(self, context: Context, recorder: ChangeRecorder | None, undo: Undo) -> None:
        self.context = context
        self.batch = Batch(context.clock, context.epoch, 0, [])
        self.recorder = recorder
        self.undo = undo
        self.targets: dict[Path, tuple[DataType, list[Any], bool]] = {}
        """The open values, their operations since the last removal, and whether `undo` has all that it needs of them.

        Operations on different values commute.
        """
        self.defaults: dict[Path, tuple[list[Any], int]] = {}
        """For each register that was given a default: the operations of that step, and their number up to it."""
        self.expired: list[Path] = []
        """The lowest format that can express the batch."""
        self.name = ""
        """The held name to whose holders it goes, if any."""
        self.ended = False
        """Whether the outermost block of the batch has been left."""


class Document:
    """The values that `rows` stand for. The document keeps these rows up to date.

    Raises `FormatError` if the rows are no replica's state. Invariants:

    - At most one batch is open, `_draft`. Its operations are applied to `root`, and only its own caller may see them.
    - Every other applied batch has been sent or received, and is recorded in `storage` and `timeline`.
    - A write or a received batch that raises a `CausalcastError` leaves all values as they were. Any other exception
      within a write, such as `KeyboardInterrupt`, has the host `crash`.
    """

    removes_unseen = False

    def __init__(
        self, origin: ProcessId, rows: MutableMapping[str, bytes], host: DocumentHost, history: int = 0
    ) -> None:
        self.origin = origin
        self.storage = DocumentStorage(rows, history)
        self.root = self.storage.root
        """The top-level map."""
        self.timeline = self.storage.timeline
        self.on_change: Callable[[Change], None] | None = None
        """The function that is told of each batch with operations, while anybody listens."""
        self.utf16 = False
        """Whether changes carry their edits in UTF-16 too, at the cost of reading each edited text."""
        self.wants_before: Callable[[tuple[str, ...]], bool] | None = None
        """Whether changes carry the value that a path had before, at the cost of reading it."""
        self.on_write: Callable[[Batch], None] | None = None
        """The function that is given each applied batch with operations. It must not use the document."""
        self.empty_batches = EmptyBatches()
        self.holdings = HeldNames(origin, self.storage)
        self.versions = Versions(origin, self.storage, self.holdings.storage_of)
        self.former = FormerMembers(self.storage, self.holdings)
        digests = DocumentDigests(self.root, self.holdings.is_shared)
        self.comparison = Comparison(origin, digests, self.timeline, self.send_empty)
        self._reserved = self.storage.reserved
        self._host = host
        self._draft: _Draft | None = None
        self._callers_draft: ContextVar[_Draft | None] = ContextVar("batch", default=None)
        """The batch that the calling task has opened. If it is not `_draft`, somebody has interrupted the batch."""
        self._settled_to: int | None = None
        self._settling: Iterator[str | None] | None = None
        """The pass of settling that `maintain` continues. `_settled_to` is the horizon of the last pass."""
        self._warned: set[Path] = set()
        """The paths of which a large copy was reported."""

    @property
    def in_batch(self) -> bool:
        """Whether the caller is inside a batch."""
        return self._current() is not None

    @property
    def in_writing_batch(self) -> bool:
        """Whether the caller is inside a batch that has written."""
        draft = self._current()
        return draft is not None and bool(draft.batch.steps)

    def read(self, path: Path) -> Any:
        """Return the state at a path, for reading only."""
        draft = self._callers_draft.get()
        if draft is not self._draft:
            self._current()
        elif draft is None:
            self._host.check_read()
        elif (target := draft.targets.get(path)) is not None:
            return target[0]
        if self._reserved and path:
            self.holdings.require(path[0], reading=True)
        value: Any = self.root
        for key in path:
            value = value.tagged[key] if key in value.opened else value.peek(key)
        return value

    def surely_admits(self, path: Path) -> bool:
        """Return whether a handle for a path can be made without an error. `False` means that it is not sure.

        This changes nothing, so another thread may call it. Beside a write to the same name, either answer is possible.
        """
        if self._reserved and path[0][1:] in self._reserved and self.holdings.is_shared(path[0]):
            return False
        return self.root.surely_admits(path)

    def warn_of_large_copy(self, path: Path, entries: int, handle: str) -> None:
        """Warn, once for each path, that a read has copied so many entries. `handle` is the call that copies none."""
        if path not in self._warned and len(self._warned) < WARNED_PATHS:
            self._warned.add(path)
            message = f"this read copies {entries:,} entries; read single entries through the handle {handle}"
            warnings.warn(message, RuntimeWarning, stacklevel=4)

    def write(self, path: Path, operation: Any) -> None:
        """Apply an operation in the caller's batch, or in one of its own."""
        draft = self._callers_draft.get()
        if draft is not self._draft:
            self._current()
            draft = None
        if draft is None or not draft.batch.steps:
            self._host.check_write()
        try:
            if draft is None:
                self._write_alone(path, operation)
                return
            value, operations, saved = draft.targets.get(path) or self._open_step(draft, path, operation)
            if not saved:
                draft.undo.operation(path, value, operation)
            operations.append(operation)
            value.apply(operation, draft.context)
        except BaseException as error:
            self._crash_unless_refused(error)
            raise

    def _write_alone(self, path: Path, operation: Any) -> None:
        """Send and apply an operation as a batch of its own."""
        host = self._host
        name = ""
        if self._reserved:
            self.holdings.require(path[0], reading=False)
            name = "" if self.holdings.is_shared(path[0]) else path[0][1:]
        now_us = host.now_us()
        value = self._open(path)
        is_clock_ahead = self.timeline.clock > now_us + FUTURE_US
        if is_clock_ahead and not value.is_ordered_by_clock(operation):
            context = self.timeline.begin_now(self.origin, now_us)
        else:
            context = self.timeline.begin(self.origin, now_us)
        batch = Batch(context.clock, context.epoch, self.storage.serial, [(path, [operation])])
        payload = batch.payload()
        try:
            host.send(payload, name)  # first, so that a refusal leaves nothing to undo
        except CausalcastError:
            self._settled_to = None
            raise
        recorder = self._recorder() if self.on_change else None
        if recorder:
            recorder.writing(path, value)
        value.apply(operation, context)
        self._record(context, batch, payload, recorder, name)

    def write_default(self, path: Path, packed: bytes) -> None:
        """Assign a register so that the value loses to every concurrent assignment.

        Alone, the default is a batch with a `default_clock`. The writes of the caller's batch share one clock, so there
        it is an ordinary assignment, which a batch of defaults replaces right afterwards: that sequel
        has seen the assignment, and none that is concurrent with it.
        """
        draft = self._current()
        if draft is None:
            self._host.check_write()
            self._whole(self._send_defaults, {path: packed}, self._host.send)
        else:
            self._whole(self._assign_default, draft, path, packed)

    def _assign_default(self, draft: _Draft, path: Path, packed: bytes) -> None:
        self.write(path, packed)
        operations = draft.targets[path][1]
        draft.defaults[path] = operations, len(operations)

    def reset(self, path: Path) -> None:
        """Remove what is at a path, in the caller's batch or in one of its own."""
        parent = self.read(path[:-1])
        if self._reserved:
            self.holdings.require(path[0], reading=True)
        if not parent.has_state(path[-1]):
            return
        draft = self._draft or self._begin()
        if not draft.batch.steps:
            self._host.check_write()
        self._whole(self._remove, draft, path, parent)

    def _remove(self, draft: _Draft, path: Path, parent: Any) -> None:
        """Add a removal to a batch, and send that batch unless it is the caller's open one."""
        step = path[:-1], [(path[-1], parent.peek(path[-1]).observed())]
        draft.targets.clear()
        draft.batch.steps.append(step)
        if draft is self._draft:
            draft.undo.removal(path)
            self._apply([step], draft.context, draft.recorder)
        else:
            payload = self._send(draft, self._host.send)
            self._apply([step], draft.context, draft.recorder)
            self._record(draft.context, draft.batch, payload, draft.recorder, draft.name)

    def mark_expired(self, path: Path) -> None:
        """Say that the caller's batch removes the value at a path because its deadline has passed."""
        assert self._draft is not None
        self._draft.expired.append(path)

    def repairing(self, path: Path) -> AbstractContextManager[None]:
        """Say that the block, within a batch, stores the winner of the concurrent assignments of a record.

        Only a follower must note that, since the removals of a member take nothing that it has not seen.
        """
        return nullcontext()

    def mark_migration(self) -> None:
        """Say that the caller's batch is a migration."""
        assert self._draft is not None
        self._draft.batch.is_migration = True

    def close_steps(self) -> None:
        """Forget the values that the caller's batch has opened, since an operation may have removed some of them."""
        if self._draft is not None:
            self._draft.targets.clear()

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Send the operations of the block as one message, or undo them. An inner batch is part of the outer one."""
        outer = self._current()
        draft = outer or self._begin()
        try:
            self._draft = draft
            self._callers_draft.set(draft)
            yield
            self._current()
        except BaseException:
            if draft is self._draft:
                self.interrupt()
            raise
        finally:
            draft.ended = outer is None
            if self._callers_draft.get() is draft:  # the garbage collector may end a block in another task
                self._callers_draft.set(outer)
        if outer is None:
            self._whole(self._close, draft)

    def interrupt(self) -> None:
        """Undo the open batch, if there is one. Its owner gets `BatchError`."""
        if self._draft is not None:
            self._whole(self._abandon, self._draft)

    def receive(self, tag: Tag, payload: bytes, name: str = "") -> bytes:
        """Apply another member's batch, to all or to the holders of `name`, and return its note for the comparison.

        Raises `FormatError` with no value changed. A malformed message counts as an empty batch, as it does at every
        member. After a `VersionError` the document must not go on, since other members may have applied the batch.
        """
        if self._draft is not None:
            self.interrupt()
        recorder = self._recorder()
        try:
            batch = parse(payload)
            context = self.timeline.context(tag, batch.clock, batch.epoch)
            if name and any(key[1:] != name for key in top_keys(batch)):
                raise FormatError(f"a batch for the holders of {name!r:.80} writes other names; check {tag.origin}")
            if self._reserved and not name:
                shared_part = self.holdings.without_held(batch)
                if shared_part is not batch:
                    batch = shared_part
                    payload = batch.payload()
            try:
                self._apply(batch.steps, context, recorder)
            except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
                (self.holdings.held[name].storage if name else self.storage).restore(top_keys(batch))
                self._settled_to = None
                raise FormatError(
                    f"batch {context.origin}:{context.counter} has an operation that no replica sends "
                    f"({error!r:.120}); check that member"
                ) from error
        except VersionError:
            raise
        except FormatError:
            epoch = min(self.timeline.recent.get(tag.origin, 0), self.timeline.epoch)
            self._record_empty(tag, Batch(0, self.timeline.epoch, 0, [], MULTICAST) if name else Batch(0, epoch, 0, []))
            raise
        self._record(context, batch, payload, recorder, name)
        return batch.note

    def skip(self, tag: Tag) -> None:
        """Count a multicast whose batch this member does not get."""
        self.interrupt()
        self._record_empty(tag, Batch(0, self.timeline.epoch, 0, [], MULTICAST))

    def attach(self, name: str, rows: MutableMapping[str, bytes], send: Callable[[bytes], None]) -> None:
        """Begin to hold a name, with the value in `rows`. `send` multicasts a note. An open batch is undone."""
        self.interrupt()
        self.holdings.attach(name, rows, send)
        self.versions.forget_clones()
        self._settled_to = None

    def detach(self, name: str) -> None:
        """Forget a held name and its value. An open batch is undone."""
        self.interrupt()
        self.holdings.detach(name)
        self._settling = None
        self._settled_to = None

    def stable(self, dot: RawDot) -> bool:
        """Tell the timeline that a batch is stable, and return whether `maintain` may have new work.

        An open batch is undone, since the epoch in its timestamp may be outdated.
        """
        if self._draft is not None:
            self.interrupt()
        return self.timeline.stable(dot)

    def maintain(self) -> bool:
        """Do a short step of settling, checkpoints and merges, and return whether more can be done now.

        An empty batch is sent if the epoch needs one.

        Call it some time after anything has happened. Raises what the host's `send` raises.
        """
        self.interrupt()
        storages = self.holdings.storages()
        if any(each.decode_piece() for each in storages):
            return True
        root = self.root
        horizon = self.timeline.horizon
        if self._settling is None and self._settled_to != horizon:
            self._settled_to = horizon
            self._settling = root.settling(horizon)
        steps = list(islice(self._settling or (), SETTLED_AT_ONCE))
        if len(steps) < SETTLED_AT_ONCE:
            self._settling = None
        for key in filter(None, steps):
            self.holdings.storage_of(key).settled(key)
        if sum(each.checkpoint_if_due(at_rest=not root.tagged) for each in storages):
            return True  # merging in the same step would double the pause
        if any(each.merge() for each in storages) or self._settling is not None or self._settled_to != horizon:
            return True
        if root.tagged and self.timeline.idle:
            self.send_empty()
        return False

    def send_empty(self, note: bytes = b"", name: str = "") -> None:
        """Send a batch without operations, to all or to the holders of `name`."""
        self.interrupt()
        draft = self._begin()
        draft.batch.note = note
        draft.name = name
        self._whole(self._commit, draft)

    def _whole(self, change: Callable[[*_Arguments], None], *arguments: *_Arguments) -> None:
        """Make a change of several steps, which is complete or refused, or else has the host crash."""
        try:
            change(*arguments)
        except BaseException as error:
            self._crash_unless_refused(error)
            raise

    def _crash_unless_refused(self, error: BaseException) -> None:
        """React to an exception within a change. Only a refusal is known to have left all values as they were."""
        if not isinstance(error, CausalcastError):
            self._draft = None
            self._host.crash(error)

    def _close(self, draft: _Draft) -> None:
        """End the open batch, and send it if it has written."""
        self._draft = None
        if draft.batch.steps:
            self._commit(draft)

    def _abandon(self, draft: _Draft) -> None:
        self._draft = None
        self._undo(draft)

    def _current(self) -> _Draft | None:
        """Return the caller's open batch. That of anybody else is undone, so that no part of it is seen."""
        self._host.check_read()
        draft = self._callers_draft.get()
        if draft is None or draft.ended:  # a task started inside a batch inherits the variable
            self.interrupt()
            return None
        if draft is not self._draft:
            raise BatchError(
                "the batch was undone, because it awaited or an inner batch failed; "
                "await before or after the batch, and let errors of inner batches pass"
            )
        return draft

    def _begin(self) -> _Draft:
        context = self.timeline.begin(self.origin, self._host.now_us())
        return _Draft(context, self._recorder(), Undo(self.root))

    def _recorder(self) -> ChangeRecorder | None:
        return ChangeRecorder(utf16=self.utf16, wants_before=self.wants_before) if self.on_change else None

    def _open(self, path: Path, undo: Undo | None = None) -> Any:
        """Return the value at a path for writing, which is created if necessary. Raises `WrongTypeError`."""
        value: Any = self.root
        depth = 0
        for key in path:
            depth += 1  # noqa: SIM113 - `enumerate` costs more than the rest of this loop
            if key in value.opened and (value.codes == key[0] or value.tagged[key].exists()):
                value = value.tagged[key]
            else:
                value.require(key)
                if undo is not None:
                    undo.opening(path[:depth], value)
                value = value.open(key)
        return value

    def _open_step(self, draft: _Draft, path: Path, operation: Any) -> tuple[DataType, list[Any], bool]:
        """Open a value in a batch.

        Return it, the list for its operations, and whether `undo` needs nothing more of it.
        """
        if self._reserved:
            self.holdings.require(path[0], reading=False)
        value = self._open(path, draft.undo)
        if draft.recorder:
            draft.recorder.writing(path, value)
        saved = draft.undo.covers(path)
        if not saved and value.saved_whole:
            draft.undo.operation(path, value, operation)
        operations: list[Any] = []
        target = value, operations, saved or value.saved_whole
        draft.targets[path] = target
        draft.batch.steps.append((path, operations))
        return target

    def _commit(self, draft: _Draft) -> None:
        """Send and record a batch, and then the sequel that turns its assignments of defaults into real defaults."""
        defaults = self._standing_defaults(draft) if draft.defaults else {}
        draft.batch.defaults = tuple(defaults)
        draft.batch.expired = tuple(draft.expired)
        now_us = self._host.now_us()
        if draft.context.clock > now_us + FUTURE_US and not _is_ordered_by_clock(draft.batch):
            payload = self._send_at(draft, now_us)
        else:
            payload = self._send(draft, self._host.send)
        if not defaults:
            self._record(draft.context, draft.batch, payload, draft.recorder, draft.name)
            return
        # Subscribers may write, so they hear of the batch only when its sequel is sent.
        change = (
            draft.recorder.finish(_dot_of(draft.context), draft.batch.expired, local=True) if draft.recorder else None
        )
        self._record(draft.context, draft.batch, payload, None, draft.name)
        on_change = self.on_change
        self.on_change = None
        try:
            self._send_defaults(defaults, self._host.send_sequel)
        finally:
            self.on_change = on_change
        if change and on_change:
            on_change(change)

    def _send_at(self, draft: _Draft, now_us: int) -> bytes:
        """Do what `_send` does, but give the batch the time `now_us`, see `Timeline.begin_now`.

        Only the whole batch shows that it may have this time. So it is undone, and applied again once it is sent.
        """
        self._undo(draft)
        draft.context = self.timeline.begin_now(self.origin, now_us)
        draft.batch.clock = draft.context.clock
        draft.recorder = self._recorder()
        payload = self._send(draft, self._host.send)
        self._apply(draft.batch.steps, draft.context, draft.recorder)
        return payload

    def _standing_defaults(self, draft: _Draft) -> dict[Path, bytes]:
        """Return the defaults of a batch that none of its later operations has replaced or removed."""
        last_steps = dict(draft.batch.steps)
        standing = {}
        for path, (operations, count) in draft.defaults.items():
            is_last_write = last_steps[path] is operations and len(operations) == count
            if is_last_write and self._peek(path).exists():
                standing[path] = operations[-1]
        return standing

    def _peek(self, path: Path) -> Any:
        value: Any = self.root
        for key in path:
            value = value.peek(key)
        return value

    def _send_defaults(self, defaults: dict[Path, bytes], send: Callable[[bytes, str], None]) -> None:
        """Assign packed values to registers, in a batch that loses to every concurrent assignment."""
        context = self.timeline.begin_defaults(self.origin, self._host.now_us())
        draft = _Draft(context, self._recorder(), Undo(self.root))
        draft.batch.defaults = tuple(defaults)
        try:
            for path, packed in defaults.items():
                register, operations, is_saved = self._open_step(draft, path, packed)
                assert is_saved  # a register is saved whole
                operations.append(packed)
                register.apply(packed, context)
        except CausalcastError:
            self._undo(draft)
            raise
        payload = self._send(draft, send)
        self._record(context, draft.batch, payload, draft.recorder, draft.name)

    def _send(self, draft: _Draft, send: Callable[[bytes, str], None]) -> bytes:
        """Send a batch, and return its message. If that raises, the batch is undone."""
        draft.batch.serial = self.storage.serial
        try:
            if self._reserved and draft.batch.steps:
                draft.name = self.holdings.name_of(draft.batch)
            payload = draft.batch.payload()
            send(payload, draft.name)
        except CausalcastError:
            self._undo(draft)
            raise
        return payload

    def _record_empty(self, tag: Tag, empty: Batch) -> None:
        self.storage.append(self.timeline.context(tag, empty.clock, empty.epoch), empty, empty.payload())

    def _record(
        self, context: Context, batch: Batch, payload: bytes, recorder: ChangeRecorder | None, name: str
    ) -> None:
        """Enter an applied batch into the log and the comparison, and then tell the listeners."""
        if name:
            storage, comparison = self.holdings.held[name]
            if batch.steps:
                storage.append(context, batch, payload)
            self.storage.append(context, Batch(batch.clock, batch.epoch, batch.serial, [], MULTICAST), b"")
        else:
            comparison = self.comparison
            self.storage.append(context, batch, payload)
            if batch.note and batch.note.startswith(RESERVES):
                self.storage.reserve(batch.note.removeprefix(RESERVES).decode(errors="replace"))
        comparison.record(context.origin, context.counter, payload)
        if not batch.steps:
            self.empty_batches.add(context.origin, context.counter)
            return
        if self.on_write is not None:
            self.on_write(batch)
        if recorder:
            change = recorder.finish(_dot_of(context), batch.expired, local=context.origin == self.origin)
            if self.on_change:
                self.on_change(change)

    def _undo(self, draft: _Draft) -> None:
        if draft.recorder:
            draft.recorder.stop()
        draft.undo.run(draft.context)
        self._settled_to = None

    def _apply(self, steps: list[tuple[Path, list[Any]]], context: Context, recorder: ChangeRecorder | None) -> None:
        """Apply the steps of a batch to the values. A step at a map is the removal of one field."""
        for path, operations in steps:
            value: Any = self.root
            for key in path:
                value = value.tagged[key] if key in value.opened else value.open(key)
            if isinstance(value, Map):
                ((key, _),) = operations
                if recorder:
                    recorder.removing((*path, key), value)
            elif recorder:
                recorder.writing(path, value)
            for operation in operations:
                value.apply(operation, context)


def _is_ordered_by_clock(batch: Batch) -> bool:
    """Return whether a batch has an operation that needs a timestamp later than all that it has seen."""
    return any(any(map(TYPES[path[-1][0]].is_ordered_by_clock, operations)) for path, operations in batch.steps if path)


def _dot_of(context: Context) -> Dot:
    return Dot(context.origin, context.counter)
