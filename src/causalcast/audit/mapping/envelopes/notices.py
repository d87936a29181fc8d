"""The lines in which a collector says that it has dropped others.

| Collector | Notice |
|---|---|
| journald, beyond its rate limit | `Suppressed N messages from UNIT` |
| journald, before a slow syslog | `Forwarding to syslog missed N messages` |
| rsyslog | `N messages lost due to rate-limiting`, `imuxsock lost N messages from pid P due to rate-limiting` |
"""

import re
from typing import Final, NamedTuple

NOTICE: Final = re.compile(
    r"\b(?:Suppressed \d+ messages from (?P<unit>[^\s\"']+)|Forwarding to syslog missed \d+ messages"
    r"|\d+ messages lost due to rate-limiting|lost \d+ messages from pid \d+ due to rate-limiting)"
)
WORD_OF_NOTICES: Final = " messages"
"""Text that each notice has. Looking for it is much quicker than the expression."""
MOST_NOTICES: Final = 100
"""The most notices of one span that are told apart. The last of them also stands for all further ones."""


class DroppedLines(NamedTuple):
    """A collector's notice, and the times between which lines are missing, in nanoseconds. `None` is not known."""

    line: int
    notice: str
    since: int | None
    until: int | None
    unit: str | None
    """Whose lines they were, if the notice says so."""


def is_unit_of(unit: str | None, process: str) -> bool:
    """Return whether a process has the name of a unit such as `/system.slice/shop.service`."""
    stem = (unit or "").rpartition("/")[2].removesuffix(".service")
    return stem in process.removesuffix(".service").split("/")
