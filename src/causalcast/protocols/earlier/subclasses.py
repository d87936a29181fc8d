"""Switches an object to a subclass with an earlier release's rules for a replay, and back again afterwards."""

from functools import lru_cache
from typing import ClassVar

from causalcast.protocols.releases import Release


class Earlier:
    """A mixin for the subclasses that restore an earlier release's rules.

    It has no attributes, and is listed after the current class among the bases.

    Python can change an object's class only to one with the same attributes, so each subclass has empty `__slots__`.
    """

    __slots__ = ()

    before: ClassVar[Release]
    """The first release that has today's protocol rules for this class. Only older journals need this subclass."""
    rules: ClassVar[Release]
    """The release whose protocol rules a journal replay follows. It is always earlier than `before`."""
    live: ClassVar[type]
    """The class to switch the object back to after a journal replay. It may extend this class's first base."""


def follow(part: object, earlier: type[Earlier], release: Release) -> None:
    """Switch the class of the protocol component `part`, so that it follows the rules of `release`.

    `earlier` is the subclass with the old rules. Nothing happens unless `part` is an instance of its first base.
    """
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
