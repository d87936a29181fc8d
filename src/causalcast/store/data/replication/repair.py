"""This module repairs a key after another site's expiry that was concurrent with writes known here.

Repairs are ordinary writes, so the sites converge.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from causalcast.datatypes.core.timeline import Context, dot_of, label_of
from causalcast.store.data.operations import NEVER, Write
from causalcast.store.data.types.field_deadlines import bytes_in, parts_of, timed
from causalcast.store.data.types.pages import unpaged
from causalcast.store.data.types.values import Value
from causalcast.store.errors import ReplyError
from causalcast.store.numbers import integer, integer_sum

if TYPE_CHECKING:
    from causalcast.store.data.replication.replica import SiteReplica


class ExpiryRepair:
    """A record of what a key contained just before another site's expiry was applied, and the writes that follow from
    it.

    If this site had prolonged the key, unseen by the expiry, it writes again what the expiry took. Otherwise, if
    writes are left that never learned of the deadline, it gives them that deadline, or they would stay for ever.
    """

    def __init__(self, replica: SiteReplica, expiry: Write, context: Context) -> None:
        self._replica = replica
        self._expiry = expiry
        self._kind = ""
        self._prolonged = 0
        """The later deadline that this site had given the key, unseen by the expiry, or 0."""
        self._had: dict[bytes, Any] = {}
        """The fields of the key before the expiry, if this site had prolonged it."""
        self._spared: dict[bytes, int] = {}
        """By field, the additions that the expiry leaves."""
        key = replica.keyspace.contended(expiry.name, context)
        if key is None or (shown := key.shown()) is None:
            return
        shown.refresh()
        for stated in key.deadlines:
            is_own = dot_of(stated.timestamp)[0] == replica.identity
            if is_own and not stated.of_set and not context.saw(stated.timestamp):
                # Without a lease, "never" comes from creating the key, not from PERSIST.
                is_deliberate = stated.at != NEVER or label_of(stated.timestamp)
                if is_deliberate and stated.kind == shown.kind and stated.at > replica.now:
                    self._kind = shown.kind
                    self._prolonged = stated.at
                    self._had = {field: unpaged(value) for field, value in shown.items.items()}
        if self._had:
            self._note_spared(shown, context)

    def _note_spared(self, shown: Value, context: Context) -> None:
        """Find for each field the sum of the additions that the expiry will leave."""
        observed = (self._expiry.observed or {}).get(shown.kind, {})
        for field, cell in shown.unsettled.items():
            if not isinstance(cell, bytes) and cell.sums:
                left = cell.copy()
                left.reset(observed.get(field), context)
                left.discard(lambda timestamp: context.saw(label_of(timestamp) or timestamp))
                self._spared[field] = _number(unpaged(left.value))

    def writes(self, most_bytes: int) -> Iterator[Write]:
        """Yield the writes of the repair, each of about `most_bytes` or of one field.

        Make them only once the expiry's whole batch is applied.
        """
        name = self._expiry.name
        keyspace = self._replica.keyspace
        keyspace.find(name)  # a new counter is no SET, and does not beat a repair
        shown = keyspace.values[name[0]].get(name)
        if isinstance(shown, bytes):
            return
        if self._had and (shown is None or shown.kind == self._kind):
            pieces: list[dict[bytes, Any]] = [{}]
            size = 0
            for field, value in self._taken(shown):
                cost = len(field) + bytes_in(value) + 16
                if size and size + cost > most_bytes:
                    pieces.append({})
                    size = 0
                pieces[-1][field] = value
                size += cost
            if pieces[0]:
                keyspace.conflicts["expiry"] += 1
                for piece in pieces:
                    yield Write(name, self._kind, piece, deadline=self._prolonged, revives=True)
                return
        if shown is not None and not keyspace.keys[name].deadline(shown.kind):
            keyspace.conflicts["expiry"] += 1
            yield Write(name, shown.kind, deadline=self._prolonged or self._expiry.expired)

    def _taken(self, shown: Value | None) -> Iterator[tuple[bytes, Any]]:
        """Yield the fields that must be written again.

        Additions that came after the expiry are added to the old value.
        """
        for field, had in self._had.items():
            if shown is None or field not in shown.items:
                yield field, had
                continue
            cell = shown.unsettled.get(field)
            if cell is not None and not isinstance(cell, bytes) and not cell.assigned:
                present = unpaged(cell.value)
                gained = _number(present) - self._spared.get(field, 0)
                old, at = parts_of(had)
                value = integer_sum(old, gained) if isinstance(old, bytes) else old + gained
                if value != present:
                    yield field, timed(value, at)


def _number(value: Any) -> int:
    with contextlib.suppress(ReplyError, OverflowError):
        return integer(value) if isinstance(value, bytes) else int(value or 0)
    return 0
