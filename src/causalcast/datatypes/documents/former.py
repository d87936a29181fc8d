"""This module has a document forget its former members, so that its state does not grow with each replaced pod.

A document needs a member's count of batches only for tokens. A token counts a member only while that has written beyond
the token's horizon. So some epochs later the horizon alone shows that the token's batches are applied, see
`Timeline.lacking`. From then on the count can go. Each member decides that alone, and nothing is sent.

That reasoning fails for an evicted member, whose last batches may be lost: its token must go on waiting. So the count
of a member that was not seen to leave stays for a day. Source: ours.
"""

from collections.abc import Collection, Iterable
from typing import Final

from causalcast.datatypes.core.timeline import TOKEN_EPOCHS
from causalcast.datatypes.documents.holdings import HeldNames
from causalcast.datatypes.documents.storage import DocumentStorage
from causalcast.model import ProcessId

EVICTED_KEPT_S: Final = 24 * 3600.0
"""How long the count of an evicted member stays, counted from this process's start at the earliest."""
EVICTED_KEPT: Final = 256
"""The most evicted members whose counts stay. The latest are kept."""
_EPOCHS: Final = TOKEN_EPOCHS + 1
"""A member that has only skipped a multicast may give it an epoch that is two too high."""


class FormerMembers:
    """The former members that one document still counts."""

    def __init__(self, storage: DocumentStorage, holdings: HeldNames) -> None:
        self._storage = storage
        self._holdings = holdings
        self._left: set[ProcessId] = set()
        """The former members that were seen to leave, so that all their batches have come."""
        self._since: dict[ProcessId, float] = {}
        """When each former member was first found to be one."""
        self._forget_at: dict[ProcessId, int] = {}
        """The horizon from which no token needs the count of a former member."""

    def note(self, *, left: Iterable[ProcessId], evicted: Iterable[ProcessId]) -> None:
        """Take a change of members."""
        seen = self._storage.timeline.seen
        self._left.update(origin for origin in left if origin in seen)
        for origin in evicted:
            if origin not in seen:
                seen[origin] = 0  # all its batches are lost
                self._storage.note_timeline_changed()

    def forget_due(self, members: Collection[ProcessId], seconds: float) -> bool:
        """Forget whom no token needs, and return whether another waits only for more epochs. `seconds` is monotonic.

        This costs O(members and former members).
        """
        timeline = self._storage.timeline
        former = [origin for origin in timeline.seen if origin not in members]
        self._since = {origin: self._since.get(origin, seconds) for origin in former}
        evicted = [origin for origin in former if origin not in self._left][-EVICTED_KEPT:]
        kept = {origin for origin in evicted if seconds - self._since[origin] < EVICTED_KEPT_S}
        unwanted = [origin for origin in former if origin not in kept]
        self._forget_at = {
            origin: self._forget_at.get(origin, timeline.horizon + _EPOCHS)
            for origin in unwanted
            if origin not in timeline.recent
        }
        due = {origin for origin, horizon in self._forget_at.items() if horizon <= timeline.horizon}
        for storage in self._holdings.storages() if due else ():
            storage.forget(due)
        self._left.intersection_update(timeline.seen)
        return len(due) < len(unwanted)
