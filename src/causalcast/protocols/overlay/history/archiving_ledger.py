"""The ledger of a member with a replicated state. It forgets no origin: dormant ones go into a `CountArchive`.

Two members compare their ledgers by listing the counts of the active origins, and a summary of all others. For example,
paris has archived {a: 5, b: 2}, and c is active with 7. Tokyo has archived {a: 5}, and b is still active there with 2.
Tokyo lists b, and sends the summary of {a: 5}. Paris leaves b out too, and gets the same summary. It now knows all of
tokyo's counts: those that were listed, and otherwise those of its own archive. So tokyo has no message of c.

An origin that becomes active again keeps its old count in the archive. Hence messages that are on their way during a
comparison do not change the summaries.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Final, override

from causalcast.model import ProcessId
from causalcast.protocols.overlay.history.identity import MessageId
from causalcast.protocols.overlay.history.ledger import Ledger
from causalcast.protocols.overlay.history.retention import Retention

if TYPE_CHECKING:
    from causalcast.protocols.overlay.history.archive import CountArchive

LISTED_ORIGINS: Final = 1024
"""The most origins that a skip over lost messages may mark as active. Beyond it, their counts go into the archive."""


class ArchivingLedger(Ledger):
    """A `Ledger` that keeps the message counts of long-silent origins in `archive`, and so forgets none.

    An active origin's count is at least its archived count.

    The counts that `lacking` is given need to list only the origins that are active here or differ from the archive.
    """

    __slots__ = ("archive",)

    def __init__(self, retention: Retention, archive: CountArchive) -> None:
        super().__init__(replace(retention, dormant=sys.maxsize))
        self.archive = archive

    @override
    def count(self, origin: ProcessId) -> int:
        return self.recent.get(origin) or self._old.get(origin) or self.archive.count(origin)

    @override
    def is_already_counted(self, origin: ProcessId, counter: int) -> bool:
        return counter <= (self.recent.get(origin) or self.count(origin))

    @override
    def dormant(self) -> tuple[MessageId, ...]:
        """Return the message counts of all long-silent (dormant) origins. This costs O(origins)."""
        return tuple(each for each in self.archive.items() if not self._is_active(each[0]))

    def listed(self, also: Iterable[ProcessId] = ()) -> dict[ProcessId, int]:
        """Return the message counts of the origins `also`, and of all that are active or may have messages buffered."""
        owner = [self._held[0].origin] if self._held else []
        return {origin: self.count(origin) for origin in (*self._old, *self.recent, *owner, *also)}

    def completed(self, listed: Iterable[MessageId]) -> tuple[MessageId, ...]:
        """Complete a peer's partial message counts, `listed`, from the local archive, which matches the peer's."""
        theirs = dict(listed)
        rest = ((origin, self.archive.count(origin)) for origin in self.listed() if origin not in theirs)
        return (*theirs.items(), *rest)

    def reduced(self, counts: Iterable[MessageId]) -> tuple[MessageId, ...]:
        """Return the peer's message `counts` for the origins that are active or differ from the archive. O(origins)."""
        theirs = dict(counts)
        listed = {origin: theirs.get(origin, 0) for origin in self.listed()}
        for origin, count in self.archive.items():
            if theirs.setdefault(origin, 0) == count:
                del theirs[origin]
        return tuple((theirs | listed).items())

    @override
    def take_over(self, counts: Iterable[MessageId], dormant: Iterable[MessageId] = ()) -> None:
        self.archive.merge(dormant)
        for origin, counter in counts:
            # Mark an origin as active even if its count is already archived, since a joiner is also sent its recent
            # messages for retransmission.
            self.jump(origin, max(counter, self.count(origin)))

    @override
    def tables(self) -> dict[str, int]:
        return super().tables() | {"dormant": len(self.archive)}

    def _is_active(self, origin: ProcessId) -> bool:
        return origin in self.recent or origin in self._old

    @override
    def _count_skipped(self, ends: dict[ProcessId, int]) -> None:
        if len(ends) <= LISTED_ORIGINS:
            self.take_over(ends.items())
        else:
            self.take_over([each for each in ends.items() if self._is_active(each[0])], ends.items())

    @override
    def _dormant_to_compare(self, theirs: dict[ProcessId, int]) -> Iterable[MessageId]:
        return ((origin, self.archive.count(origin)) for origin in theirs if not self._is_active(origin))

    @override
    def _make_dormant(self, counts: dict[ProcessId, int]) -> None:
        self.archive.assign(counts.items())
