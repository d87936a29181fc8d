"""The memory of a member, for any stack: the size of all data that its process can reach.

A protocol need not count anything itself. References are followed as Python's garbage collector follows them, from the
process and its timers, and through the classes and modules of the user's code. The size is that of a compact
implementation: payloads, other buffers and texts count with their length, and each number, short name or reference as
one word. What several members share in the simulator counts at each of them.

Not counted are files, the variables of libraries, and what a compiled library keeps outside Python's objects.
"""

import contextlib
import gc
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from io import BytesIO, StringIO
from logging import Logger
from pathlib import Path
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, ClassVar, Final, override

import msgspec

from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, Probe
from causalcast.lab.metrics.overlay import members
from causalcast.model import ProcessId, Tag
from causalcast.protocols import Stack
from causalcast.simulation import NS_PER_MS, SimulatedHost, Simulator

WORD_BYTES: Final = 8
_WORD_BITS: Final = 64
_SCALARS: Final = frozenset({type(None), bool, float})
_OUTSIDE: Final = (SimulatedHost, Simulator, Probe, Stack, Logger, FrameType, CodeType)
"""What a process refers to without owning it. Through most of these it would reach the whole simulator."""
_INSTALLED: Final = frozenset({"site-packages", "dist-packages"})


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

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator
        stack = simulator.stack
        layers = (getattr(layer, "func", layer) for layer in (stack.membership, stack.dissemination, stack.ordering))
        self._packages = {_package_of(getattr(layer, "__module__", "")) for layer in layers}

    @override
    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        now = self._simulator.queue.now
        if self._every_ns and now >= self._next_ns:
            self._next_ns = now + self._every_ns
            for name in members(self._simulator):
                host = self._simulator.hosts[name]
                size = size_of(host.process, *host.timers, packages=self._packages)
                self._most[name] = max(self._most.get(name, 0), size)

    @override
    def result(self) -> Mapping[str, Measured]:
        return {"state_bytes": Histogram(Counter(self._most.values()))}


def size_of(*roots: object, packages: Collection[str] = ()) -> int:
    """Return the bytes of the data that can be reached from `roots`. An object that is reached twice counts once.

    `packages` names installed packages that are the user's code, and not libraries.
    """
    return _Walk(packages).size_of(roots)


class _Walk:
    """One walk over all that some objects refer to."""

    def __init__(self, packages: Collection[str]) -> None:
        self._packages = packages
        self._seen: dict[int, object] = {}
        """The objects by their `id`. They are kept, so that no other object gets the `id` of a temporary one."""
        self._size = 0
        self._todo: list[Any] = []

    def size_of(self, roots: Iterable[object]) -> int:
        self._refer_to(roots)
        while self._todo:
            value = self._todo.pop()
            kind = type(value)
            if kind is int:
                self._size += value.bit_length() // _WORD_BITS * WORD_BYTES  # It may be a set of bits.
            elif kind not in _SCALARS and id(value) not in self._seen:
                self._seen[id(value)] = value
                self._visit(value, kind)
        return self._size

    def _refer_to(self, values: Iterable[object]) -> None:
        before = len(self._todo)
        self._todo += values
        self._size += (len(self._todo) - before) * WORD_BYTES

    def _visit(self, value: Any, kind: type) -> None:
        if issubclass(kind, _OUTSIDE):
            return
        if issubclass(kind, ModuleType):
            if self._is_users(getattr(value, "__name__", "")):
                self._visit_namespace(vars(value))
        elif issubclass(kind, type):
            if self._is_users(value.__module__):
                self._todo += (*value.__bases__, sys.modules.get(value.__module__))
                self._visit_namespace(vars(value))
        elif kind is FunctionType:
            # The collector would go on to the globals of a library, and to the builtins.
            self._todo += (*(value.__closure__ or ()), sys.modules.get(value.__module__))
            self._visit_namespace(vars(value))
            if self._is_users(value.__module__):
                self._todo += (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
        else:
            self._todo.append(kind)
            self._size += _length_of(value, kind)
            self._refer_to(_parts_of(value, kind))

    def _visit_namespace(self, names: Mapping[str, Any]) -> None:
        """Count the variables of a module, class or function. Its code takes no room, but data may be bound to it."""
        for name, value in names.items():
            kind = type(value)
            if _is_pythons(name) and kind is not FunctionType:
                continue
            if issubclass(kind, type | ModuleType | FunctionType | Stack):
                self._todo.append(value)
            else:
                self._refer_to([value])

    def _is_users(self, module: str | None) -> bool:
        package = _package_of(module)
        if package == "causalcast" or package in sys.stdlib_module_names:
            return False
        file = getattr(sys.modules.get(module or ""), "__file__", None)
        return package in self._packages or (file is not None and _INSTALLED.isdisjoint(Path(file).parts))


def _package_of(module: str | None) -> str:
    return (module or "").partition(".")[0]


def _is_pythons(name: str) -> bool:
    """Return whether the interpreter keeps something of its own under this name, such as a docstring."""
    return (name.startswith("__") and name.endswith("__")) or name == "_abc_impl"


def _length_of(value: Any, kind: type) -> int:
    """Return the bytes that `value` holds beside its references. A text that fits into a word has none."""
    if issubclass(kind, str):
        return len(value) if len(value) > WORD_BYTES else 0
    if issubclass(kind, BytesIO | StringIO):
        return 0 if value.closed else len(value.getvalue())
    if kind is not memoryview:  # A view refers to its whole buffer.
        with contextlib.suppress(TypeError, ValueError, BufferError), memoryview(value) as buffer:
            return buffer.nbytes
    return 0


def _parts_of(value: Any, kind: type) -> list[object]:
    """Return what `value` refers to, without its class."""
    # Whether the attributes lie in a dict depends on the version of Python. After `vars` they do.
    attributes: dict[str, object] = {}
    with contextlib.suppress(TypeError):  # A `TypeVar` of Python 3.14 has room for a dict, and does not show it.
        attributes = vars(value) if kind.__dictoffset__ else {}
    parts = [each for each in gc.get_referents(value) if each is not kind and each is not attributes]
    # The collector skips what cannot be part of a cycle, and the fields of a message with `gc=False`.
    if issubclass(kind, dict):
        entries = [*dict.keys(value), *dict.values(value)]
        known = set(map(id, entries))
        parts = entries + [each for each in parts if id(each) not in known]
    elif issubclass(kind, msgspec.Struct):
        parts = list(msgspec.structs.astuple(value))
    elif issubclass(kind, BytesIO):
        # `_length_of` counts its content, which the collector of Python 3.14 names too.
        parts = [each for each in parts if type(each) is not bytes]
    elif hasattr(kind, "__array_interface__") and getattr(value, "dtype", None) == "object":
        parts += value.flat
    return parts + [each for name, each in attributes.items() if not _is_pythons(name)]
