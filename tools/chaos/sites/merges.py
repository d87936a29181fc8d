"""This module judges concurrent writes by a model of the manual's three rules (docs/addons/store/conflicts.md).

A *cell* is a string, a field of a hash, a score, or a member of a set. Two sites that have the same cells are cut off
from each other, and each assigns, increments and removes some. Then all sites must have what the model gives.
"""

import asyncio
import contextlib
import itertools
import random
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from chaos.sites.connection import Error, NoReplyError, ask
from chaos.sites.ledger import Ledger
from chaos.sites.plan import ORDINARY
from chaos.sites.world import World

WRITES: Final = 14
"""Of each side."""
APART_S: Final = 0.01
"""The pause that makes the second side's writes the later ones."""


class Verbs(NamedTuple):
    """The commands on the cells of one type."""

    assign: str
    increment: str
    remove: str
    read: str


VERBS: Final = {
    "string": Verbs("set {key} {value}", "incrby {key} {value}", "del {key}", "get {key}"),
    "hash": Verbs(
        "hset {key} {field} {value}", "hincrby {key} {field} {value}", "hdel {key} {field}", "hget {key} {field}"
    ),
    "zset": Verbs(
        "zadd {key} {value} {field}", "zincrby {key} {value} {field}", "zrem {key} {field}", "zscore {key} {field}"
    ),
    "set": Verbs("sadd {key} {field}", "", "srem {key} {field}", "sismember {key} {field}"),
}
CELLS: Final = ("string", ""), *itertools.product(("hash", "zset", "set"), "ab")


@dataclass
class Change:
    """What one side has done to a cell."""

    has_cleared: bool = False
    """It has assigned or removed, and so ended all that it had seen."""
    assigned: int | None = None
    added: int | None = None
    """The sum of its increments since."""

    def clear(self, assigned: int | None = None) -> None:
        """Take an assignment, or a removal."""
        self.has_cleared = True
        self.assigned = assigned
        self.added = None


def merged(before: int | None, earlier: Change, later: Change) -> int | None:
    """Return a cell's value after two concurrent changes; `None` if the cell is absent."""
    if earlier.has_cleared or later.has_cleared:
        before = None
    base = next((each for each in (later.assigned, earlier.assigned, before) if each is not None), None)
    parts = [each for each in (base, earlier.added, later.added) if each is not None]
    return sum(parts) if parts else None


async def check(world: World, ledger: Ledger, converge: Callable[[], Awaitable[bool]]) -> None:
    """Make concurrent writes in a store that is whole, and judge the result. `converge` waits for all sites."""
    plan = ledger.plan
    chance = random.Random(f"merges {plan.seed}")
    one, other = chance.sample(plan.sites, 2)
    values = itertools.count(1)
    before = await _change(world, one, chance, values)
    if not await converge():
        return
    with isolated(world, one, plan.sites):
        earlier = await _change(world, one, chance, values)
        await asyncio.sleep(APART_S)
        later = await _change(world, other, chance, values)
    if not await converge():
        return
    may_be_reversed = "skewed clocks" in plan.features or bool(ledger.clock_jumps)
    for cell in CELLS:
        start = merged(None, before[cell], Change())
        allowed = {merged(start, earlier[cell], later[cell])}
        if may_be_reversed:
            allowed.add(merged(start, later[cell], earlier[cell]))
        if cell[0] == "set":
            allowed = {int(each is not None) for each in allowed}
        reply = await ask(world, chance.choice(plan.sites), *_request(VERBS[cell[0]].read, cell))
        ledger.counts["merges judged"] += 1
        if str(reply) not in map(str, allowed):
            story = f"{cell} was {start}, and is {reply} after {earlier[cell]} at {one} and {later[cell]} at {other}"
            ledger.fail("wrong merge", story)


@contextlib.contextmanager
def isolated(world: World, site: str, sites: tuple[str, ...]) -> Iterator[None]:
    """A block during which all links of a site are cut."""
    links = [link for link in itertools.permutations(sites, 2) if site in link]
    for link in links:
        world.cut(*link)
    try:
        yield
    finally:
        for link in links:
            world.mend(*link)


def _request(form: str, cell: tuple[str, str], value: int = 0) -> list[str]:
    return form.format(key=f"{ORDINARY}:merged:{cell[0]}", field=cell[1], value=value).split()


async def _change(
    world: World, site: str, chance: random.Random, values: Iterator[int]
) -> dict[tuple[str, str], Change]:
    """Write at a site, and return the change of each cell. Raises `NoReplyError`, also for a refusal."""
    changes = {cell: Change() for cell in CELLS}
    for _ in range(WRITES):
        cell = chance.choice(CELLS)
        verbs = VERBS[cell[0]]
        value = 100 * next(values)  # no assignment repeats a value, which would be no write
        form = chance.choice([each for each in (verbs.assign, verbs.increment, verbs.remove) if each])
        if chance.random() < 0.1:
            form = "del {key}"
        if isinstance(reply := await ask(world, site, *_request(form, cell, value)), Error):
            raise NoReplyError(f"{site} answers {form} with {reply}")
        if form == verbs.increment:
            changes[cell].added = (changes[cell].added or 0) + value
        elif form == "del {key}":
            for each in CELLS:
                if each[0] == cell[0]:
                    changes[each].clear()
        else:
            changes[cell].clear(value if form == verbs.assign else None)
    return changes
