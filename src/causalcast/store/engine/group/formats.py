"""This module decides when a site may write a newer format of messages, so that sites can be upgraded one by one.

Each site announces the newest format that it reads. A feature that needs a newer one than is in use asks `adopt`. Once
one site has adopted a format, its messages carry that number, and every site that receives one adopts it too. The
number is a row, so it outlasts restarts and absences, and an older release refuses to join. It never goes down.

Adoption ends the way back to the release before. So a feature that also works with older operations asks last, once it
knows that the newer one saves much work, and uses the older ones if `adopt` says no.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast import member_name
from causalcast.store.errors import ReplyError

if TYPE_CHECKING:
    from causalcast.store.data.replication.replica import SiteReplica
    from causalcast.store.engine.group.sites import SiteGroup

_ROW: Final = "!readers"


class Formats:
    """What this site knows of the formats that the others read. A site that has said nothing counts as reading none."""

    def __init__(self, replica: SiteReplica, sites: SiteGroup) -> None:
        self._replica = replica
        self._sites = sites
        self.announced: dict[str, int] = {}
        """By identity, the newest format in the last `SiteProbe` that this process has received."""
        row = replica.own_rows.get(_ROW)
        self._stored: dict[str, int] = msgspec.msgpack.decode(row) if row else {}
        """What earlier processes have heard, so that a restart need not wait for a site that is away."""

    def hear(self, identity: str, newest: int) -> None:
        """Record the newest format that a site reads."""
        replica = self._replica
        self.announced[identity] = newest
        if self._stored.get(identity, replica.format) != newest:
            others = self._sites.others()
            self._stored = {each: self._stored[each] for each in others if each in self._stored} | {identity: newest}
            replica.store_later(_ROW, partial(msgspec.msgpack.encode, self._stored))

    def lagging(self, number: int) -> list[str]:
        """Return the names of the sites that are not known to read a format."""
        if number <= self._replica.format:
            return []
        known = self._stored | self.announced
        return sorted(member_name(each) for each in self._sites.others() if known.get(each, 0) < number)

    def is_first_release(self, site: str) -> bool:
        """Return whether the site with this name has said that it reads only format 1."""
        others = self._sites.others() if self._replica.format == 1 else ()
        return any(self.announced.get(each) == 1 for each in others if member_name(each) == site)

    def has_heard_all_connected(self) -> bool:
        """Return whether every site that can be reached has told this process which formats it reads."""
        return self.announced.keys() >= set(self._sites.connected())

    def reaches_first_release(self) -> bool:
        """Return whether some site that can be reached has said that it reads only format 1."""
        return any(self.announced.get(each) == 1 for each in self._sites.connected())

    def adopt(self, number: int) -> bool:
        """Begin to write a format if all sites read it, and return whether its operations may be sent."""
        if self.lagging(number):
            return False
        self._replica.raise_format(number)
        return True

    def require(self, number: int, feature: str) -> None:
        """Adopt a format, or raise a `ReplyError` that names the sites for which `feature` has to wait."""
        if not self.adopt(number):
            raise ReplyError(
                f"ERR {feature} needs store format {number}, which is not known to be read by "
                f"{', '.join(self.lagging(number))}: upgrade and connect all sites first"
            )
