"""The memory of a member, for any stack: the size of all data that its process can reach.

A protocol need not count anything itself, so it cannot leave anything out. The size is that of a compact
implementation, and does not depend on the version of Python: payloads and other buffers count with their length, and
each number, name or reference as one word. What several members share in the simulator counts at each of them.
"""

from __future__ import annotations

from array import array
from collections import Counter, deque
from functools import cache, partial
from types import FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import TYPE_CHECKING, ClassVar, Final

from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, Probe
from causalcast.lab.metrics.overlay import members
from causalcast.simulation import NS_PER_MS, SimulatedHost

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from causalcast.model import ProcessId, Tag
    from causalcast.simulation import Simulator

WORD_BYTES: Final = 8
_WORD_BITS: Final = 64
_SCALARS: Final = frozenset({type(None), bool, float, str})
_OUTSIDE: Final = (SimulatedHost, Probe, type, ModuleType)
"""What a process refers to without owning it. Through its host it would reach the whole simulator."""


class State(Probe):
    """The most data that each member has held, looked at once in `every_ms` while anybody broadcasts; 0 is never.

    A look takes time in proportion to the data of all members.
    """

    metrics: ClassVar = (
        Metric("state_bytes", "B", "the most data that a member has held, payloads included", distribution=True),
    )
    tallies = ("_most",)

    def __init__(self, every_ms: int) -> None:
        if every_ms < 0:
            raise ValueError(f"every_ms: {every_ms} is negative")
        self.reads_state = every_ms > 0
        self._every_ns = every_ms * NS_PER_MS
        self._next_ns = 0
        self._most: dict[ProcessId, int] = {}

    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        now = self._simulator.queue.now
        if self._every_ns and now >= self._next_ns:
            self._next_ns = now + self._every_ns
            for name in members(self._simulator):
                self._most[name] = max(self._most.get(name, 0), size_of(self._simulator.hosts[name].process))

    def result(self) -> Mapping[str, Measured]:
        return {"state_bytes": Histogram(Counter(self._most.values()))}


def size_of(root: object) -> int:
    """Return the bytes of the data that can be reached from `root`. An object that is reached twice counts once."""
    size = 0
    seen: set[int] = set()
    todo = [root]
    while todo:
        value = todo.pop()
        size += WORD_BYTES
        if isinstance(value, int):
            size += value.bit_length() // _WORD_BITS * WORD_BYTES  # It may be a set of bits.
        elif type(value) not in _SCALARS and id(value) not in seen and not isinstance(value, _OUTSIDE):
            seen.add(id(value))
            if isinstance(value, bytes | bytearray | memoryview | array):
                size += memoryview(value).nbytes
            elif hasattr(type(value), "__array_interface__"):
                size += getattr(value, "nbytes", 0)
            else:
                todo += _parts(value)
    return size


def _parts(value: object) -> Iterable[object]:
    """Return what `value` refers to. Of code, that is only the data which is bound to it."""
    match value:
        case dict():
            return (*value.keys(), *value.values())
        case list() | tuple() | set() | frozenset() | deque():
            return value
        case MethodType():
            return (value.__self__,)
        case partial():
            return (value.func, *value.args, *value.keywords.values())
        case FunctionType():
            return _filled(value.__closure__ or ())
    kind: type = type(value)
    in_slots = (getattr(value, name, None) for name in _slots(kind))
    return (*in_slots, *(vars(value).values() if kind.__dictoffset__ else ()))


def _filled(cells: Iterable[object]) -> list[object]:
    found = []
    for cell in cells:
        try:
            found.append(getattr(cell, "cell_contents", None))
        except ValueError:  # The variable has no value yet.
            continue
    return found


@cache
def _slots(kind: type) -> tuple[str, ...]:
    """The names of a class's slots, among them the fields of a message."""
    return tuple(
        name
        for base in kind.__mro__
        for name, member in vars(base).items()
        if isinstance(member, MemberDescriptorType) and not name.startswith("__")
    )
