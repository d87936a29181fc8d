"""This module decides when a site may write a newer format of messages, so that sites can be upgraded one by one.

Each site announces the newest format that it reads. A feature that needs a newer one than is in use asks `adopt`. Once
one site has adopted a format, its messages carry that number, and every site that receives one adopts it too. The
number is a row, so it outlasts restarts and absences, and an older release refuses to join. It never goes down.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast import member_name
from causalcast.store.errors import ReplyError

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine


class Formats:
    """What this site knows of the formats that the others read."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.announced: dict[str, int] = {}
        """By identity, from the last `Probe` that this process has received."""

    def lagging(self, number: int) -> list[str]:
        """Return the names of the sites that are not known to read a format."""
        if number <= self._engine.replica.format:
            return []
        return sorted(member_name(each) for each in self._engine.sites.others() if self.announced.get(each, 0) < number)

    def adopt(self, number: int) -> bool:
        """Begin to write a format if all sites read it, and return whether its operations may be sent."""
        if self.lagging(number):
            return False
        self._engine.replica.raise_format(number)
        return True

    def require(self, number: int, feature: str) -> None:
        """Adopt a format, or raise a `ReplyError` that names the sites for which `feature` has to wait."""
        if not self.adopt(number):
            raise ReplyError(
                f"ERR {feature} needs store format {number}, which is not known to be read by "
                f"{', '.join(self.lagging(number))}: upgrade and connect all sites first"
            )
