"""The expired keys whose `expired` notification has gone out before their removal, which must not repeat it."""

from collections import OrderedDict
from typing import Final

from causalcast.store.data.operations import Name

MAX_ANNOUNCED: Final = 200_000
"""Beyond so many keys the oldest is forgotten, and its removal may repeat the notification."""


class AnnouncedExpiries:
    """The deadline that was announced for each such key. It is not stored, so a restart may repeat a notification."""

    def __init__(self) -> None:
        self._deadlines: OrderedDict[Name, int] = OrderedDict()

    def add(self, name: Name, deadline: int) -> None:
        """Record that some site has announced the expiry of a key with this deadline."""
        self._deadlines[name] = deadline
        if len(self._deadlines) > MAX_ANNOUNCED:
            self._deadlines.popitem(last=False)

    def has(self, name: Name, deadline: int) -> bool:
        """Return whether that was recorded."""
        return self._deadlines.get(name) == deadline

    def discard(self, name: Name) -> None:
        """Forget a key."""
        self._deadlines.pop(name, None)
