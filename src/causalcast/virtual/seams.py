"""This module leads the product's use of time, chance, sockets, threads, forks and disks to a virtual loop.

While `Seams` is entered, the runtime, the data types and the store see stand-ins in place of some modules of the
standard library. So production pays nothing for the seams. Those modules themselves are not changed, and the
application and its libraries keep the real ones. A stand-in acts only in the loop's thread, and only while no other
loop runs there: real members can run beside it. The loop of an async test or a notebook counts as none, see `adopt`.

Passing a clock and a disk down as arguments would touch about 200 calls, cost every request a little, and miss the
next call that somebody adds.
"""

import asyncio
import os
import random
import secrets
import socket
import sqlite3
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, Self, override

# A host that was imported only at a member's start would keep the real clock.
import causalcast.runtime.hosts.fixed.host
import causalcast.runtime.hosts.locamu.host
import causalcast.runtime.hosts.overlay.host
import causalcast.runtime.hosts.vcube.host  # noqa: F401
from causalcast.datatypes.threads import replica_thread
from causalcast.runtime.api.address_pin import inode_of
from causalcast.runtime.journal.disk import DiskWorker
from causalcast.runtime.journal.tail import boot_id
from causalcast.runtime.links.clocks import wall_clock
from causalcast.runtime.transport.resolver import NameTable, table_of_process
from causalcast.store import primitives
from causalcast.virtual.disk import Disk
from causalcast.virtual.loop import VirtualLoop, VirtualSocket
from causalcast.virtual.network import VirtualNameTable
from causalcast.virtual.process import CLOCK, CURRENT
from causalcast.virtual.threads import InstantWorker, SteppedWorker

_PACKAGES: Final = (
    "causalcast.runtime.",
    "causalcast.datatypes.",
    "causalcast.store.",
    "causalcast.mqtt.",
    "causalcast.support.servers",
    "causalcast.support.waiting",
    "causalcast.support.whole_files",
)
_DRAWS: Final = "choice", "choices", "getrandbits", "randint", "random", "randrange", "sample", "shuffle", "uniform"
_open: Final = threading.Lock()


class _StandIn:
    """A module in which some functions are replaced."""

    def __init__(self, module: object, functions: dict[str, Callable[..., Any]]) -> None:
        self._module = module
        vars(self).update(functions)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._module, name)


class _SqliteConnection(sqlite3.Connection):
    """A connection that does not wait for the real disk, and whose writes fail while the simulated one is full."""

    @override
    def execute(self, statement: str, parameters: Any = (), /) -> sqlite3.Cursor:
        if statement.startswith("PRAGMA synchronous"):
            statement = "PRAGMA synchronous = OFF"
        elif statement in ("BEGIN", "BEGIN IMMEDIATE", "VACUUM") and (disk := _disk()) is not None and disk.full:
            raise sqlite3.OperationalError("database or disk is full")
        return super().execute(statement, parameters)


class Seams:
    """While this context manager is entered, the members that its thread makes use `loop`.

    Entering raises `RuntimeError` if another cluster is open.
    """

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self._thread = threading.get_ident()
        self._callers_loop: asyncio.AbstractEventLoop | None = None
        self._undo = ExitStack()
        self._stand_ins: dict[int, object] = {}
        """By the `id` of what they replace."""
        self._real_inode_of = inode_of

    def __enter__(self) -> Self:
        if not _open.acquire(blocking=False):
            raise RuntimeError("another Cluster is open; close it first, or put all members into one")
        self._undo.callback(_open.release)
        for module, functions in self._replacements().items():
            present = {
                name: self._either(module, name, each) for name, each in functions.items() if hasattr(module, name)
            }
            self._stand_ins[id(module)] = _StandIn(module, present)
        # These are imported by name.
        clock = self._either(time, "perf_counter", self._loop.read_clock)
        self._stand_ins[id(time.perf_counter)] = clock
        self._stand_ins[id(DiskWorker)] = self._new_worker
        self._stand_ins[id(wall_clock)] = self._new_wall_clock
        self._stand_ins[id(table_of_process)] = self._name_table
        self._stand_ins[id(boot_id)] = _machine_start
        # A simulated disk copies its files for each process, so their inodes say nothing.
        self._stand_ins[id(inode_of)] = lambda path: 0 if self._applies() else self._real_inode_of(path)
        primitives.use_clock(clock)
        self._undo.callback(primitives.use_clock, None)
        self.cover_imported()
        return self

    def __exit__(self, *_: object) -> None:
        self._undo.close()

    def adopt(self, loop: asyncio.AbstractEventLoop) -> None:
        """Take the code that runs on another loop for the test's own, because it has used the cluster."""
        self._callers_loop = loop

    def cover_imported(self) -> None:
        """Give the stand-ins to the product's modules, also to those that were imported since the last call."""
        for module in [module for name, module in list(sys.modules.items()) if name.startswith(_PACKAGES)]:
            if module is replica_thread:  # its callers wait for a real thread
                continue
            if module is primitives:  # a module that is imported later would keep the stand-in for ever
                continue
            for name, value in list(vars(module).items()):
                if id(value) in self._stand_ins:
                    self._undo.callback(setattr, module, name, value)
                    setattr(module, name, self._stand_ins[id(value)])

    def _applies(self) -> bool:
        if CURRENT.get() is not None:
            return True
        return threading.get_ident() == self._thread and asyncio._get_running_loop() in (
            self._loop,
            None,
            self._callers_loop,
        )

    def _either(self, module: object, name: str, virtual: Callable[..., Any]) -> Callable[..., Any]:
        applies = self._applies

        def either(*args: Any, **named: Any) -> Any:
            return (virtual if applies() else getattr(module, name))(*args, **named)

        return either

    def _replacements(self) -> dict[object, dict[str, Callable[..., Any]]]:
        loop = self._loop
        chance = loop.chance
        return {
            # A test calls its replicas while the loop stands still.
            asyncio: {
                "get_running_loop": lambda: loop,
                "_get_running_loop": lambda: loop,
                "create_task": loop.create_task,
            },
            time: {
                **dict.fromkeys(("monotonic", "perf_counter", "thread_time"), loop.read_clock),
                **dict.fromkeys(("monotonic_ns", "perf_counter_ns"), lambda: int(loop.time() * 1e9)),
                "time": lambda: self._time_ns() / 1e9,
                "time_ns": self._time_ns,
            },
            random: {name: getattr(chance, name) for name in _DRAWS}
            | {"Random": lambda: random.Random(chance.random())},
            secrets: {
                "randbits": chance.getrandbits,
                "token_bytes": chance.randbytes,
                "token_hex": lambda size: chance.randbytes(size).hex(),
            },
            socket: {"socket": lambda *_: VirtualSocket()},
            os: {
                "fdatasync": self._sync,
                "fsync": self._sync,
                "pwrite": _pwrite,
                "statvfs": _statvfs,
                "urandom": chance.randbytes,
                # A forked copy is a real one. No virtual time passes until it has ended, so its speed decides nothing.
                "waitpid": lambda child, _: os.waitpid(child, 0),
            },
            sqlite3: {"connect": partial(sqlite3.connect, factory=_SqliteConnection)},
        }

    def _time_ns(self) -> int:
        process = CURRENT.get()
        offset_s = 0 if process is None else process.machine.clock_offset_s
        return self._loop.began_ns + int((self._loop.time() + offset_s) * 1e9)

    def _new_wall_clock(self) -> Callable[[], int]:
        """Return the clock of a new member. The test calls a replica directly, so no context can choose it later."""
        clock = CLOCK.get()
        if clock is None:
            return wall_clock()
        return lambda: self._loop.began_ns + int((self._loop.time() + clock.ahead_s) * 1e9)

    def _sync(self, descriptor: int) -> None:
        if (disk := _disk()) is not None and disk.before_sync is not None:
            disk.before_sync()
        if (disk := _disk()) is not None:  # unless that call has ended the process
            disk.sync(descriptor, self._time_ns() / 1e9)

    def _name_table(self) -> NameTable:
        """Return the table for a new endpoint. Each run of a replica or group counts as a process of its own."""
        if not self._applies():
            return table_of_process()
        table = VirtualNameTable(self._loop.network)
        if (process := CURRENT.get()) is None:
            return table
        process.name_table = process.name_table or table
        return process.name_table

    def _new_worker(self, name: str) -> object:
        if (process := CURRENT.get()) is not None:
            return SteppedWorker(self._loop, process)
        return InstantWorker() if self._applies() else DiskWorker(name)


def _disk() -> Disk | None:
    """Return the simulated disk of the process that runs now."""
    process = CURRENT.get()
    return process.machine.disk if process is not None and process.alive else None


def _pwrite(descriptor: int, data: bytes, offset: int) -> int:
    if (disk := _disk()) is not None:
        disk.check_write(descriptor, len(data), offset)
    return os.pwrite(descriptor, data, offset)


def _statvfs(path: str) -> os.statvfs_result:
    """Return the figures of a disk of 64 GiB, which is half empty unless it is full."""
    if (disk := _disk()) is None:
        return os.statvfs(path)
    blocks = 2**24
    free = 0 if disk.full else blocks // 2
    return os.statvfs_result((4096, 4096, blocks, free, free, 0, 0, 0, 0, 255))


def _machine_start() -> int:
    process = CURRENT.get()
    return boot_id() if process is None else process.machine.boots
