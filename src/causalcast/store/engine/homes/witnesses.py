"""This module keeps a site from voting while its journal may be a snapshot that has forgotten votes.

A snapshot of a running site's disk looks like the disk after a crash. Only another site can tell the two apart, and
only one that was still listening when the snapshot was taken. So a site records its *witnesses*: the sites that it
could reach last. After a crash it abstains until one of them sends a batch that follows a batch of the new process. A
witness that knew a later history of this site would have refused that batch, and would have had this site yield.

An orderly stop records no witnesses. The row is written only when the set of connected sites changes.

So a restored site can still vote before it is detected in two cases: its journal was copied while it was stopped, or
within about 10 s of the moment at which another site became unreachable.
"""

import logging
from functools import partial
from typing import Final

import msgspec

from causalcast import Tag, member_name
from causalcast.store.engine.core import SiteCore

logger = logging.getLogger("causalcast")

QUIET_MS: Final = 5000
"""A site that still abstains so long after its start says so in the log."""
_ROW: Final = "!witnesses"


class _StoredWitnesses(msgspec.Struct, array_like=True):
    owner: str
    """The identity whose witnesses these are. A joiner copies the row of its contact, and ignores it."""
    witnesses: list[str] = []


class Witnesses:
    """The witnesses of one site, and whether the site still waits for one of them."""

    def __init__(self, core: SiteCore) -> None:
        self._replica = core.replica
        self._sites = core.sites
        self._name = core.name
        self._neighbours = core.neighbours
        row = core.replica.own_rows.get(_ROW)
        stored = msgspec.msgpack.decode(row, type=_StoredWitnesses) if row else _StoredWitnesses("")
        self._recorded = stored.witnesses if stored.owner == core.replica.identity else []
        self.awaited = list(self._recorded)
        """The site abstains until one of these identities confirms its history. Empty if the site votes."""
        self._first_dot = core.replica.identity, core.replica.timeline.seen.get(core.replica.identity, 0) + 1
        self._started = core.replica.now
        self._has_warned = False
        self._is_ending = False

    def hear(self, tag: Tag) -> None:
        """Stop abstaining if a witness has sent this batch after it had a batch of the present process."""
        if tag.origin in self.awaited and tag.saw(self._first_dot):
            self.awaited = []

    def update(self) -> None:
        """Record the present witnesses, or stop waiting for former ones that are out of the store."""
        if self.awaited:
            members = self._sites.others()
            self.awaited = [each for each in self.awaited if each in members]
            self._warn_if_late()
        elif not self._is_ending:
            reached = [each for each in self._sites.connected() if not self._neighbours.is_ending(each)]
            if reached:  # a site that is alone gives no vote that counts, so its last witnesses stay
                self._record(reached)

    def end(self) -> None:
        """Record an orderly stop. A site that abstains keeps its witnesses for the next start."""
        self._is_ending = True
        if not self.awaited:
            self._record([])

    def _record(self, witnesses: list[str]) -> None:
        if witnesses != self._recorded:
            self._recorded = witnesses
            replica = self._replica
            replica.store_later(_ROW, partial(msgspec.msgpack.encode, _StoredWitnesses(replica.identity, witnesses)))

    def _warn_if_late(self) -> None:
        is_late = self._replica.now - self._started > QUIET_MS
        if self.awaited and is_late and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "%s does not vote for homes before it reaches %s, since a disk that was restored from a snapshot "
                "looks like one after a crash: bring that site back, or use CAUSAL EVICT",
                self._name,
                " or ".join(map(member_name, self.awaited)),
            )
