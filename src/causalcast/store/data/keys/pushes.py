"""This module applies a site's own `ListPush` without making an object for each element.

Other sites apply the `Write` that the push stands for, with the same result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from causalcast.store.data.keys.storage import AddedFields
from causalcast.store.data.operations import PushedPositions, Write

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.datatypes.timeline import Context
    from causalcast.store.data.forms.key import Key
    from causalcast.store.data.keys.keyspace import Keyspace
    from causalcast.store.data.operations import ListPush


class LongPushes:
    """The part of a key space that pushes many elements. `show` updates its tables after a change to a `Key`."""

    def __init__(self, keyspace: Keyspace, show: Callable[[Key], None]) -> None:
        self._keyspace = keyspace
        self._show = show

    def apply(self, push: ListPush, context: Context) -> None:
        """Apply a push of the open batch, which has at least two elements.

        The first element goes by an ordinary write, which does all that concerns the key. The others join it in the
        list, and get its timestamp from `KeyStorage.stamp`.
        """
        keyspace = self._keyspace
        storage = keyspace.storage
        key = keyspace.find(push.name) or keyspace.expand(push.name)
        first = Write(push.name, push.kind, {push.first: push.elements[0]}, lease=push.lease, deadline=push.deadline)
        with storage.without_stamping():  # this write meets no field of an earlier push
            keyspace.write(first, context)
        part: Any = key.parts[push.kind]
        positions = PushedPositions(push.first, len(push.elements)).after_first()
        elements = push.elements[1:]
        part.add_pushed(positions, elements)
        added = AddedFields(push.name, part, positions, elements, part.unsettled[push.first])
        keyspace.record_added(added)
        storage.unstamped[added] = None
        if keyspace.undo is None:
            storage.stamp()
        self._show(key)
