"""Registers of any plain value: last writer wins, or all concurrent values.

A default is an assignment with a timestamp from 1970. The writes of a batch share one timestamp, so a default inside
a batch is assigned again by a second message.
"""

from bisect import insort
from typing import Any, ClassVar, override

import msgspec

from causalcast.datatypes.core.base import DataType
from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.core.timeline import Context, Timestamp, epoch_of
from causalcast.datatypes.core.values import pack, unpack
from causalcast.datatypes.crdts.cell import Cell

_ADVICE = "keep the copy in a variable, change it, and pass it to set()"


class Register(Cell):
    """A cell of assignments only: of those that no assignment or reset has seen, the last in arbitration order.

    The others stay until they are settled, since a reset may have seen the winner alone.
    """

    code: ClassVar[str] = "r"
    title: ClassVar[str] = "register"

    @override
    def apply(self, operation: bytes, context: Context) -> None:
        self.assign(operation, None, context)

    @override
    def read(self) -> Any:
        return None if self.value is None else unpack(self.value)


class MultiValueRegister(DataType):
    """The value is all assignments that no assignment or reset has seen, in arbitration order: one a member at most."""

    code: ClassVar[str] = "v"
    title: ClassVar[str] = "multi-value register"
    saved_whole: ClassVar[bool] = True

    plain: list[bytes] = msgspec.field(default_factory=list)
    tagged: list[tuple[Timestamp, bytes]] = msgspec.field(default_factory=list)

    @override
    def apply(self, operation: bytes, context: Context) -> None:
        self.reset(None, context)
        insort(self.tagged, (context.timestamp, operation))

    @override
    def reset(self, observed: None, context: Context) -> None:
        self.plain = []
        self.tagged = [entry for entry in self.tagged if not context.saw(entry[0])]

    @override
    def saving(self, operation: bytes) -> Any:
        return self.plain, self.tagged  # an assignment replaces both lists

    @override
    def undo(self, operation: bytes, saved: Any, context: Context) -> None:
        self.plain, self.tagged = saved

    @override
    def settle(self, horizon: int) -> bool:
        if self.tagged and all(epoch_of(timestamp) <= horizon for timestamp, _ in self.tagged):
            self.plain = [value for _, value in self.tagged]
            self.tagged = []
        return not self.tagged

    @override
    def read(self) -> list[Any]:
        return [unpack(value) for value in self.plain or [value for _, value in self.tagged]]

    @override
    def exists(self) -> bool:
        return bool(self.plain or self.tagged)

    @override
    def compact(self) -> bool:
        return True


class SharedRegister(Shared[Register]):
    """A last-writer-wins register: a plain value that is replaced as a whole.

    Of concurrent assignments, the latest by the hybrid clock wins.
    """

    __slots__ = ()

    @property
    @override
    def value(self) -> Any:
        """A copy of the value, or None."""
        check_use(value := self._state().read(), _ADVICE)
        return value

    def set(self, value: object) -> None:
        """Assign None, a bool, number, str, bytes, date, time, timedelta or UUID, or lists and dicts of these."""
        self._document.write(self._path, pack(value))

    def setdefault(self, value: object) -> bool:
        """Assign `value` if the register has none here, and return whether it had none.

        A default loses to any assignment that this member has not seen. Of concurrent defaults the earliest stays.
        """
        if self._state().exists():
            return False
        packed = pack(value)
        self._document.write_default(self._path, packed)
        return True

    def clear(self) -> None:
        """Remove the value. A concurrent assignment stays."""
        self._reset()


class SharedMultiValueRegister(Shared[MultiValueRegister]):
    """A register that keeps all concurrent assignments until the application replaces them."""

    __slots__ = ()

    @property
    @override
    def value(self) -> list[Any]:
        """The concurrent values, the latest last."""
        check_use(value := self._state().read(), _ADVICE)
        return value

    def set(self, value: object) -> None:
        """Replace all values seen here by one."""
        self._document.write(self._path, pack(value))

    def clear(self) -> None:
        """Remove all values seen here."""
        self._reset()
