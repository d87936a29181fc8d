"""One key as a replicated data type: its type, its deadline, and the leases that tie writes to a deadline.

The state is a function of the writes and of happens-before:

- A write that gives a deadline and names no lease begins a *lease*. Writes that keep that deadline name it.
- A write that *ends* the key removes what it has seen, and all that names a lease it has seen. An ended lease is not
  remembered: a write that names an unknown one only removes what it replaces.
- A write removes what it has seen of other types. Of the types left, the one written last is shown.
- A stated deadline replaces those it has seen. The latest of those stated for the shown type counts, but of
  concurrent SETs only the winner's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from gc import is_tracked
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

import msgspec

from causalcast.datatypes.core.timeline import Context, context_of, epoch_of, label_of
from causalcast.store.data.memory.collector import hide
from causalcast.store.data.memory.disposal import STEP_ELEMENTS, cells_of
from causalcast.store.data.operations import NEVER, Name, Observed, Write
from causalcast.store.data.types.field_deadlines import value_of
from causalcast.store.data.types.groups import GROUPS
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.data.types.values import String, Value

if TYPE_CHECKING:
    Changing = Callable[..., None]  # `Keyspace.changing`
    AddAll = Callable[..., bool]  # `Keyspace.add_all`


class Deadline(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A deadline as one write stated it.

    The statement of a SET stays when it is replaced, with `at` 0, because that SET still beats concurrent SETs.
    """

    timestamp: bytes
    kind: str
    at: int
    of_set: bool = False


class _KeyHeader(msgspec.Struct, array_like=True, gc=False):
    heads: tuple[tuple[bytes, str], ...]
    deadlines: tuple[Deadline, ...]
    leases: tuple[bytes, ...]
    adopted: bytes = b""


_NO_HEADER: Final = _KeyHeader((), (), ())
_decode_header: Final = msgspec.msgpack.Decoder(_KeyHeader).decode
_FLAT: Final = (dict, set, type(None))
"""The types whose content `collector.hide` does not visit."""
_NOTHING: Final[dict[Any, Any]] = {}


class Key:
    """The general form of a key, which can take any write in causal order.

    A write costs O(fields that it names), and one that ends the key O(all fields). Invariants:

    - `heads` is empty only in a key that is new or settled.
    - Several `parts` have fields only while concurrent writes of different types are unsettled.
    - A `Key` and its values are in no cycle of references, since they are hidden from the garbage collector.
    """

    __slots__ = ("adopted", "covered", "deadlines", "due", "heads", "leases", "name", "parts", "size")

    def __init__(self, name: Name) -> None:
        self.name = name
        self.parts: dict[str, Value] = {}
        """The key's value of each type, by the letter of the type, which is called its *kind*."""
        self.heads: tuple[tuple[bytes, str], ...] = ()
        """The timestamp and the kind of each unsettled write that no later write has seen."""
        self.deadlines: tuple[Deadline, ...] = ()
        """The statements of a deadline that no later write has replaced."""
        self.leases: tuple[bytes, ...] = ()
        """The leases that have not ended. Each is the timestamp of the write that began it."""
        self.covered = False
        """Whether an end of the newest lease is known to take all content.

        If not, the next EXPIRE begins a new lease.
        """
        self.size = 0
        """The bytes that `Keyspace.size` counts for this key."""
        self.adopted = b""
        """The timestamp of the `Move` that has brought its value, until that is stable: see `LargeKeys`."""
        self.due: list[bytes] | None = None
        """The fields that a pass of `settle` has yet to visit."""

    def shown(self) -> Value | None:
        """Return the value that commands see: of the parts with fields, the one written last."""
        best = None
        for part in self.parts.values():
            if part.items and (best is None or self._written(part) > self._written(best)):
                best = part
        return best

    def _written(self, part: Value) -> bytes:
        return max((timestamp for timestamp, kind in self.heads if kind == part.kind), default=b"")

    def deadline(self, kind: str) -> int:
        """Return the deadline that counts while `kind` is shown, or 0 if none is stated."""
        stated = self.deadlines
        if len(stated) < 2:
            return stated[0].at if stated and stated[0].kind == kind else 0
        winner = max((each.timestamp for each in stated if each.of_set), default=b"")
        return max((d.at for d in stated if d.kind == kind and (not d.of_set or d.timestamp == winner)), default=0)

    def part(self, kind: str) -> Value:
        """Return the key's value of one type, which is made empty if there is none."""
        part = self.parts.get(kind)
        if part is None:
            part = KINDS[kind]()
            self.parts[kind] = part
        return part

    def observed(self, write: Write) -> Observed | None:
        """Return the running sums that `write` removes.

        Its author sends them along, so that concurrent additions stay.
        """
        if len(self.parts) == 1 and (StreamValue.kind in self.parts or List.kind in self.parts):
            return None  # streams and lists have no sums
        observed: Observed = {}
        for kind, part in self.parts.items():
            clears = write.ends or kind != write.kind
            fields: Iterable[bytes] = cells_of(part) if clears else write.assign or _created(write)
            for field in fields:
                cell = part.unsettled.get(field)
                if cell is not None and not isinstance(cell, bytes) and (sums := cell.observed()):
                    observed.setdefault(kind, {})[field] = sums
        return observed or None

    def apply(self, write: Write, context: Context, changing: Changing, add_all: AddAll) -> None:
        """Apply a write by the rules of this module.

        `changing` is called for each field before the field changes, unless `add_all` takes all assignments at once.
        """
        kind = write.kind
        saw = context.saw
        observed = write.observed or _NOTHING
        # Without `missed` the write has seen all that is applied here, so no earlier write stays a head.
        self.heads = tuple(head for head in self.heads if not saw(head[0])) if context.missed else ()
        if write.ends:
            self.leases = tuple(lease for lease in self.leases if not saw(lease))
            self.deadlines = tuple(d for d in self.deadlines if not saw(label_of(d.timestamp) or d.timestamp))
        elif self.deadlines:
            self._replace_deadlines(write, context)
        for part in self.parts.values():
            if write.ends or part.kind != kind:
                self._clear(part, write.ends, observed.get(part.kind, _NOTHING), context, changing)
        if not kind:
            return
        # The lease has ended concurrently, and that end takes this write too: the write only removes what it replaces.
        void = bool(write.lease) and write.lease not in self.leases
        if write.lease:
            context = context.labelled(write.lease)
        else:
            self.covered = False
            if write.deadline is not None and write.deadline != NEVER:
                self.leases = tuple({*self.leases, context.timestamp})
                self.covered = not self.heads
        if write.deadline is not None and not void:
            of_set = write.ends and kind == String.kind and bool(write.assign)
            self.deadlines += (Deadline(context.timestamp, kind, write.deadline, of_set),)
        if write.revives:
            # Half the clock is before every real reading, and keeps the order among repairs.
            context = context_of(context.origin, context.counter, context.clock // 2, context.epoch, context.missed)
        self.heads += ((context.timestamp, kind),)
        only_assigns = bool(write.assign) and not (void or write.stated)
        if not (only_assigns and add_all(self, self.part(kind), write.assign, context)):
            self._edit(write, void, observed.get(kind, _NOTHING), context, changing)

    def follow(self, kind: str, context: Context) -> bool:
        """Try to make a write the only head, and return whether that was possible.

        The write must have seen all heads, and the key must have no deadline of another type.
        """
        for timestamp, _ in self.heads:
            if not context.saw(timestamp):
                return False
        for stated in self.deadlines:
            if stated.kind != kind:
                return False
        self.heads = ((context.timestamp, kind),)
        return True

    def _replace_deadlines(self, write: Write, context: Context) -> None:
        """Drop the statements of deadlines that a write has seen and replaces."""
        kept = []
        keeps = write.deadline is None or write.revives
        for each in self.deadlines:
            if (each.kind == write.kind and keeps) or not context.saw(each.timestamp):
                kept.append(each)
            elif each.of_set and each.kind == write.kind:
                kept.append(Deadline(each.timestamp, each.kind, 0, of_set=True))
        self.deadlines = tuple(kept)

    def _clear(self, part: Value, ends: bool, observed: dict[bytes, Any], context: Context, changing: Changing) -> None:
        """Remove from one part what a write has seen.

        A write that `ends` the key also removes what names a lease it saw.
        """

        def ended(timestamp: bytes) -> bool:
            lease = label_of(timestamp)
            return bool(lease) and context.saw(lease)

        if all(isinstance(found, bytes) and context.saw(found) for found in part.unsettled.values()):
            for field in part.items:
                changing(self, part, field)
            part.clear()
            return
        for field in part.fields():
            changing(self, part, field)
            part.assign(field, None, observed.get(field), context)
            if ends and field in part.unsettled:
                cell = part.cell(field)
                cell.discard(ended)
                part.show_rest(field, cell)
        if isinstance(part, StreamValue):
            part.prune(GROUPS, partial(changing, self, part))

    def _edit(self, write: Write, void: bool, observed: dict[bytes, Any], context: Context, changing: Changing) -> None:
        """Apply a write to the fields of its own type. A `void` write, whose lease has ended, only removes."""
        part = self.part(write.kind)
        if write.stated:
            for field in _created(write):
                changing(self, part, field)
                part.assign(field, None, observed.get(field), context)
            for field, at in write.stated.items():
                changing(self, part, field)
                timed = part.timed_cell(field)
                timed.state(None if void else at, context)
                part.show(field, value_of(timed))
        if write.assign:
            for field, value in write.assign.items():
                changing(self, part, field)
                part.assign(field, None if void else value, observed.get(field), context)
        elif write.patch and isinstance(part, StreamValue):  # XGROUP DESTROY, which names the lease of the group
            lease = write.patch[0]
            changing(self, part, lease)
            part.assign(lease, None, None, context)
            part.prune(lease[:-1], partial(changing, self, part))
        elif not void and (edit := write.add or write.patch):
            field, change = edit
            changing(self, part, field, None if write.add else (change, context))
            cell = part.cell(field)
            if write.add:
                cell.add(change, context)
            else:
                cell.patch(change, context)
            if context.missed and cell.patches and field in part.items:
                part.outdated = part.outdated or set()
                part.outdated.add(field)
            else:
                part.show(field, value_of(cell))

    def settle(self, horizon: int, changing: Changing) -> bool:
        """Drop stable metadata, which changes nothing that is or will be shown. Returns whether none is left.

        One call visits at most `STEP_ELEMENTS` fields. Call it again while some are `due`.
        """
        if not self.due:
            self.hide()
        if self.adopted and epoch_of(self.adopted) > horizon:
            self.due = None
            return False  # a field that lost its timestamp would pass for an adopted one
        self.adopted = b""
        done = self._settle_pushes(horizon)
        some = self._next_due()
        for part in self.parts.values():
            if part.unsettled or part.outdated:
                for field in part.settle(horizon) if some is None else _settle_some(part, some, horizon):
                    changing(self, part, field)
                done = done and not part.unsettled
        if len(self.leases) > 1:
            # Writes name the newest lease they know, and all that are still to come know the stable ones.
            newest = max((lease for lease in self.leases if epoch_of(lease) <= horizon), default=b"")
            self.leases = tuple(lease for lease in self.leases if lease == newest or epoch_of(lease) > horizon)
        # One epoch later than cells: a removal leaves no trace here, and may be an epoch younger than what it missed.
        if not done or any(epoch_of(timestamp) >= horizon for timestamp, _ in self.heads):
            return False
        shown = self.shown()
        for part in self.parts.values():
            if part is not shown:
                for field in part.items:
                    changing(self, part, field)
        self.parts = {} if shown is None else {shown.kind: shown}
        hide(*filter(is_tracked, [self.parts]))
        self.heads = ()
        self.covered = True
        self.due = None
        if shown is not None and 0 < (at := self.deadline(shown.kind)) < NEVER:
            self.deadlines = (Deadline(max(self.leases), shown.kind, at),)
        else:
            self.deadlines = ()
            self.leases = ()
        return True

    def _settle_pushes(self, horizon: int) -> bool:
        """Drop the stable timestamps of long pushes, and return whether none is left."""
        part = self.parts.get(List.kind)
        if not (isinstance(part, List) and part.pushed):
            return True
        part.settle_pushes(horizon)
        return not part.pushed

    def unsettled_fields(self) -> int:
        """Return the number of fields that have a timestamp or a cell."""
        return sum([len(part.unsettled) for part in self.parts.values()])

    def _next_due(self) -> list[bytes] | None:
        """Return the fields for this call of `settle`, or `None` for all."""
        if not self.due:
            if self.unsettled_fields() <= STEP_ELEMENTS:
                return None
            self.due = [*chain.from_iterable(part.unsettled for part in self.parts.values())]
            hide(self.due)
        some = self.due[-STEP_ELEMENTS:]
        del self.due[-STEP_ELEMENTS:]
        return some

    def hide(self) -> None:
        """Hide this key, and the containers that its values have by now, from the garbage collector."""
        found: list[object] = [self, self.parts, *self.parts.values()]
        roots = list(filter(is_tracked, found))
        for part in self.parts.values():
            roots += [each for each in part.containers() if is_tracked(each) or not isinstance(each, _FLAT)]
        if roots:
            hide(*roots)

    def row(self) -> bytes | None:
        """Return the stored form of all but the fields, or `None` if there is nothing to store."""
        header = self.heads, self.deadlines, self.leases
        if self.adopted:
            return msgspec.msgpack.encode((*header, self.adopted))
        return msgspec.msgpack.encode(header) if any(header) else None

    def restore(self, row: bytes | None) -> None:
        """Set all but the fields from what `row` returned."""
        header = _NO_HEADER if row is None else _decode_header(row)
        self.heads, self.deadlines, self.leases, self.adopted = msgspec.structs.astuple(header)
        self.covered = not self.heads


def _created(write: Write) -> Iterable[bytes]:
    """Return the field of an increment that has found none. An expired value may be hidden there, and must go first."""
    return write.stated if write.stated and (write.add or write.patch) and NEVER in write.stated.values() else ()


def _settle_some(part: Value, fields: list[bytes], horizon: int) -> list[bytes]:
    """Do what `Value.settle` does, for these fields alone."""
    part.refresh()
    others = part.unsettled
    part.unsettled = {field: others.pop(field) for field in fields if field in others}
    shorter = part.settle(horizon)
    if others:  # an emptied dict keeps its table
        others.update(part.unsettled)
        part.unsettled = others
    return shorter
