"""This module counts what an operation costs the whole fleet. The counts depend on the seed, and not on the machine."""

import asyncio
import contextlib
import cProfile
import functools
import sys
from collections.abc import Iterator
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

import causalcast
from chaos.groups.members import World

LOOK_S: Final = 0.1
"""How often the links are counted."""
_PRODUCT: Final = Path(causalcast.__file__).parent


@contextlib.contextmanager
def measuring(world: World, operation: str) -> Iterator[None]:
    """Record three costs of the block in the oracle's counts, under names such as "bytes of a join".

    * bytes: all that the members write to each other.
    * links: the most connections that are open at one time.
    * calls: the calls of the product's Python functions, which stand for CPU time.

    They include the heartbeats and other upkeep during the block.
    """
    network = world.loop.network
    counts = world.oracle.counts

    async def count_links() -> None:
        while True:
            counts[f"links of {operation}"] = max(counts[f"links of {operation}"], len(network.wires) // 2)
            await asyncio.sleep(LOOK_S)

    counting = asyncio.create_task(count_links())
    carried = network.carried.total()
    try:
        with cProfile.Profile(subcalls=False, builtins=False) as profile:
            yield
    finally:
        counting.cancel()
    counts[f"bytes of {operation}"] = network.carried.total() - carried
    counts[f"calls of {operation}"] = sum(each.callcount for each in profile.getstats() if _is_of_product(each.code))


@contextlib.contextmanager
def counting_lines(world: World, operation: str) -> Iterator[None]:
    """Record how many of the product's lines the block runs. This is slow, but it also shows a loop without calls."""
    counts = world.oracle.counts
    name = f"lines of {operation}"

    def count(*_: object) -> Any:
        counts[name] += 1
        return count

    def enter(frame: FrameType, *_: object) -> Any:
        return count if _is_of_product(frame.f_code) else None

    sys.settrace(enter)
    try:
        yield
    finally:
        sys.settrace(None)


@functools.cache
def _is_of_product(code: CodeType | str) -> bool:
    folders = Path(code.co_filename).parents if isinstance(code, CodeType) else ()
    return _PRODUCT in folders and not any(_PRODUCT / each in folders for each in ("testing", "virtual"))
