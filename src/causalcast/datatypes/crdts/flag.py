"""Flags: sets of one possible element."""

from typing import ClassVar, override

from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.crdts.sets import AddWinsSet, RemoveWinsSet


class EnableWinsFlag(AddWinsSet):
    """The flag is on if there is an enable that no disable and no reset has seen."""

    code: ClassVar[str] = "e"
    title: ClassVar[str] = "enable-wins flag"

    @override
    def read(self) -> bool:
        return self.exists()


class DisableWinsFlag(RemoveWinsSet):
    """The flag is on if it was enabled and each disable has been seen by an enable, of those that no reset has seen."""

    code: ClassVar[str] = "d"
    title: ClassVar[str] = "disable-wins flag"

    @override
    def read(self) -> bool:
        return self.exists()


class SharedFlag(Shared[AddWinsSet]):
    """A boolean, off at first."""

    __slots__ = ()

    @property
    @override
    def value(self) -> bool:
        """Whether the flag is on."""
        return self._state().exists()

    def enable(self) -> None:
        """Turn the flag on."""
        self._document.write(self._path, (True, None))

    def disable(self) -> None:
        """Turn the flag off."""
        self._document.write(self._path, (False, None))
