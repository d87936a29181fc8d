"""This module gives an object the subclass that has an earlier release's rules, and takes it away again."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:
    from causalcast.protocols.releases import Release


class Earlier:
    """The second base of a subclass with earlier rules, whose first base is the live class. It adds no attributes.

    Python can change an object's class only to one with the same attributes, so each subclass has empty `__slots__`.
    """

    __slots__ = ()

    before: ClassVar[Release]
    """The first release that has all of today's rules for the live class."""
    rules: ClassVar[Release]
    """The release to follow, which is always earlier than `before`."""
    live: ClassVar[type]
    """The class that the object has outside the replay. It may be a subclass of the first base."""


def follow(part: object, earlier: type[Earlier], release: Release) -> None:
    """Have `part` follow the rules of `release`, if it is an instance of the live class that `earlier` extends."""
    if isinstance(part, earlier.__bases__[0]):
        live = part.live if isinstance(part, Earlier) else type(part)
        overrides: type = earlier
        wanted = _subclass(live, overrides, release) if release < earlier.before else live
        if type(part) is not wanted:
            part.__class__ = wanted


@lru_cache(maxsize=256)
def _subclass(live: type, earlier: type, release: Release) -> type:
    bases = (earlier,) if issubclass(earlier, live) else (live, earlier)
    return type(live.__name__, bases, {"__slots__": (), "__module__": __name__, "rules": release, "live": live})
