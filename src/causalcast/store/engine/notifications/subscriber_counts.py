"""The numbers of subscribers that a site announces, so that PUBSUB NUMSUB counts those of all sites."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Sized
from typing import TYPE_CHECKING, Final

from causalcast.store.data.operations import Publish

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory


MAX_ANNOUNCED_BYTES: Final = 64 * 1024
"""The most bytes of channels in one announcement. A channel with a longer name counts only at its own site."""
_ENTRY_BYTES: Final = 16


class SubscriberCounts:
    """What the other sites know of this site's subscribers, and the channels about which they must be told."""

    def __init__(self, subscribers: Sequence[Mapping[bytes, Sized]], places: PlaceDirectory) -> None:
        self._subscribers = subscribers
        self._places = places
        self._counts: dict[tuple[int, bytes], int] = {}
        """The announced numbers of subscribers, by kind and channel. A channel without subscribers is left out."""
        self._changed: dict[tuple[int, bytes], None] = {}

    def record(self, kind: int, channel: bytes) -> None:
        """Record that the subscribers of a channel have changed.

        A subscription that ends before it is announced leaves nothing behind. A channel that names a key with a place
        is not announced, since other sites must not learn of that key.
        """
        key = kind, channel
        wanted = key in self._counts or channel in self._subscribers[kind]
        names_key = self._places.table.of_message(Publish(channel, b"")) is not None
        is_secret = names_key and key not in self._counts
        if wanted and len(channel) <= MAX_ANNOUNCED_BYTES and not is_secret:
            self._changed[key] = None
        else:
            self._changed.pop(key, None)

    def repeat_all(self) -> None:
        """Have all numbers announced again, since another site has started anew."""
        self._changed.update(dict.fromkeys(self._counts))

    def take_changes(self) -> list[tuple[int, bytes, int]]:
        """Return the kind, channel and number for the next announcement, and regard them as announced."""
        changes = []
        room = MAX_ANNOUNCED_BYTES
        while self._changed and room > 0:
            key = self._changed.popitem()[0]
            kind, channel = key
            if count := len(self._subscribers[kind].get(channel, ())):
                self._counts[key] = count
            else:
                self._counts.pop(key, None)
            changes.append((kind, channel, count))
            room -= len(channel) + _ENTRY_BYTES
        return changes
