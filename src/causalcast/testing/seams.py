"""This module leads the runtime's use of time, chance, sockets and threads to the loop of a cluster.

While a cluster is open, the runtime and the data types see stand-ins in place of some modules of the standard library.
Those modules themselves are not changed, so the application and its libraries keep the real ones. A stand-in acts only
in the cluster's thread, and only while no other loop runs there: real members can run beside it.
"""

from __future__ import annotations

import asyncio
import os
import random
import secrets
import socket
import sys
import threading
import time
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final

from causalcast.datatypes import replica_thread
from causalcast.runtime.journal.disk import Worker
from causalcast.testing.loop import Socket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from causalcast.testing.loop import VirtualLoop

_PACKAGES: Final = "causalcast.runtime.", "causalcast.datatypes."
_open: Final = threading.Lock()


class _StandIn:
    """A module in which some functions are replaced wherever `applies()`."""

    def __init__(self, module: object, applies: Callable[[], bool], functions: dict[str, Callable[..., Any]]) -> None:
        self._module = module
        for name, virtual in functions.items():
            if hasattr(module, name):
                setattr(self, name, _either(applies, virtual, module, name))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._module, name)


class _WorkerWithoutThread:
    """A `Worker` of the journal that does each job at once."""

    def submit(self, job: Callable[[], object]) -> Future[None]:
        done: Future[None] = Future()
        try:
            job()
        except Exception as error:
            done.set_exception(error)
        else:
            done.set_result(None)
        return done

    def stop(self) -> None:
        pass


def _either(applies: Callable[[], bool], virtual: Callable[..., Any], module: object, name: str) -> Callable[..., Any]:
    def either(*args: Any, **named: Any) -> Any:
        return (virtual if applies() else getattr(module, name))(*args, **named)

    return either


def _replacements(loop: VirtualLoop) -> dict[object, dict[str, Callable[..., Any]]]:
    chance = loop.chance

    def time_ns() -> int:
        return loop.began_ns + int(loop.time() * 1e9)

    return {
        # A test calls its replicas while the loop stands still.
        asyncio: {"get_running_loop": lambda: loop, "_get_running_loop": lambda: loop, "create_task": loop.create_task},
        time: {
            **dict.fromkeys(("monotonic", "perf_counter", "thread_time"), loop.time),
            "monotonic_ns": lambda: int(loop.time() * 1e9),
            "time": lambda: time_ns() / 1e9,
            "time_ns": time_ns,
        },
        random: {name: getattr(chance, name) for name in ("choice", "random", "sample", "shuffle", "uniform")}
        | {"Random": lambda: random.Random(chance.random())},
        secrets: {
            "randbits": chance.getrandbits,
            "token_bytes": chance.randbytes,
            "token_hex": lambda size: chance.randbytes(size).hex(),
        },
        socket: {"socket": lambda *_: Socket()},
        os: dict.fromkeys(("fdatasync", "fsync"), lambda _: None),
    }


@contextmanager
def leading_to(loop: VirtualLoop) -> Iterator[None]:
    """Have the members that this thread makes use `loop`. Raises `RuntimeError` if another cluster is open."""
    if not _open.acquire(blocking=False):
        raise RuntimeError("another Cluster is open; close it first, or put all members into one")
    thread = threading.get_ident()

    def applies() -> bool:
        return threading.get_ident() == thread and asyncio._get_running_loop() in (loop, None)

    stand_ins: dict[int, object] = {
        id(module): _StandIn(module, applies, functions) for module, functions in _replacements(loop).items()
    }
    stand_ins[id(Worker)] = lambda name: _WorkerWithoutThread() if applies() else Worker(name)
    with ExitStack() as undo:
        undo.callback(_open.release)
        for module in [module for name, module in list(sys.modules.items()) if name.startswith(_PACKAGES)]:
            if module is replica_thread:  # its callers wait for a real thread
                continue
            for name, value in list(vars(module).items()):
                if id(value) in stand_ins:
                    undo.callback(setattr, module, name, value)
                    setattr(module, name, stand_ins[id(value)])
        yield
