"""This module applies a `ListPush` without making an object for each element.

The result is that of the `Write` that the push stands for. The elements share one entry in `List.pushed`, until a
concurrent write needs the timestamp of each.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from causalcast.datatypes.core.timeline import Context
from causalcast.store.data.forms.key import Key
from causalcast.store.data.keys.storage import AddedFields
from causalcast.store.data.operations import ListPush, PushedPositions, Write
from causalcast.store.data.types.list_positions import clock_of
from causalcast.store.data.types.list_values import List

if TYPE_CHECKING:
    from causalcast.store.data.keys.keyspace import Keyspace


class LongPushes:
    """The part of a key space that pushes many elements. `show` updates its tables after a change to a `Key`."""

    def __init__(self, keyspace: Keyspace, show: Callable[[Key], None]) -> None:
        self._keyspace = keyspace
        self._show = show

    def apply(self, push: ListPush, context: Context) -> None:
        """Apply a push of any site.

        The first element goes by an ordinary write, which does all that concerns the key. The others join it in the
        list.
        """
        keyspace = self._keyspace
        key = keyspace.find(push.name) or keyspace.expand(push.name)
        is_long = keyspace.short_forms and len(push.elements) > 1
        if not (is_long and _has_new_positions(push, key, context)):
            keyspace.write(push.write(), context)
            return
        first = Write(push.name, push.kind, {push.first: push.elements[0]}, lease=push.lease, deadline=push.deadline)
        keyspace.write(first, context)
        part: Any = key.parts[push.kind]
        timestamp = part.unsettled.get(push.first)
        if timestamp is None:
            return  # the lease of the push has ended concurrently
        positions = PushedPositions(push.first, len(push.elements)).after_first()
        elements = push.elements[1:]
        part.add_pushed(positions, elements, timestamp)
        keyspace.record_added(AddedFields(push.name, part, positions, elements, timestamp))
        self._show(key)


def _has_new_positions(push: ListPush, key: Key, context: Context) -> bool:
    """Return whether no earlier or concurrent write names a position of a push. A condensed push may be an edit."""
    part = key.parts.get(push.kind)
    last = PushedPositions(push.first, len(push.elements))[-1]
    is_taken = part is not None and part.items.has_any_between(push.first, last)
    return clock_of(push.first) == context.clock and not is_taken


def stamp_unseen(key: Key, write: Write, context: Context) -> None:
    """Give their timestamps to the pushed elements that a write must leave, since it has not seen them."""
    part = key.parts.get(List.kind)
    removes_unnamed_fields = write.ends or write.kind != List.kind or write.trim is not None
    if removes_unnamed_fields and isinstance(part, List):
        part.stamp_unseen(context)
