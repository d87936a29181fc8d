"""One process of `chaos.replicas`: it writes to values of every type, and reports through files in the run's folder.

Its argument is JSON: the folder, the batches a second, and the arguments of `datatypes.open`. It stops writing when the
file `rest` appears, and leaves when `NAME.leave` does; `IDENTITY.evict` makes the others evict that member.
"""

import asyncio
import contextlib
import hashlib
import json
import logging
import os
import random
import sys
from pathlib import Path
from typing import Any

import msgspec

from causalcast import EvictedError, JoinError, NotAMemberError, datatypes

REPORT_SECONDS = 0.2


class Report(msgspec.Struct):
    """The state of one process."""

    pid: int
    identity: str
    members: list[str]
    resting: bool
    """It has stopped writing, and stores no stamp."""
    digest: str
    batches: dict[str, int]


def write(replica: datatypes.Replica, draw: random.Random) -> None:
    """One batch: its author's count, the total, and three random operations."""
    values, key, number = replica.map(draw.choice("xy")), draw.choice("abcd"), draw.randrange(100)
    text, items, either = values.text("text"), values.sequence("items"), draw.random() < 0.5
    elements, flag = values.set(f"set {either}", remove_wins=either), values.flag(f"flag {either}", disable_wins=either)
    operations: list[tuple[Any, ...]] = [
        (values.counter("counter").increment, number),
        (values.register("register").set, [key, number]),
        (values.multi_value_register("versions").set, number),
        (values.cell("number").increment, number / 7 if either else number),
        (values.cell("string").append if either else values.cell("string").set, key),
        (values.grow_only_set("grown").add, number),
        (values.sorted_set("scores").increment, key, number),
        (values.sorted_set("scores").discard, key),
        (draw.choice([elements.add, elements.discard]), key),
        (draw.choice([flag.enable, flag.disable]),),
        (text.insert, draw.randint(0, len(text)), key * 5),
        (text.__delitem__, slice(number % 9, number % 9 + 3)),
        (items.insert, number % 5, number),
        (values.discard, draw.choice([*values, key])) if number else (values.clear,),
    ]
    with replica.batch():
        replica.map("batches").counter(replica.group.identity).increment()
        for method, *arguments in draw.choices(operations, k=3):
            method(*arguments)
        replica.counter("total").increment()


async def work(replica: datatypes.Replica, folder: Path, rate: float) -> None:
    """Write, and note each batch in a file once the journal has it."""
    draw, identity = random.Random(), replica.group.identity
    own = replica.map("batches").counter(identity)
    with (folder / f"{identity}.confirmed").open("ab", buffering=0) as confirmed:
        if own.value < confirmed.tell():
            sys.exit(f"{identity} came back with {own.value} of {confirmed.tell()} confirmed batches")
        while not (folder / "rest").exists():
            await replica.wait_for_room()
            write(replica, draw)
            await replica.replicated()
            confirmed.write(b"." * (own.value - confirmed.tell()))
            await asyncio.sleep(draw.expovariate(rate))


def report(replica: datatypes.Replica, folder: Path, *, writing: bool) -> None:
    """Check that batches are whole, and replace this member's report."""
    group, batches = replica.group, replica.get("batches", {})
    if sum(batches.values()) != replica.get("total", 0):
        sys.exit(f"{group.identity} shows part of a batch")
    resting = not writing and not any(row[0] in "~+" for row in group.state)
    digest = hashlib.sha256(msgspec.json.encode(replica.value, order="sorted")).hexdigest() if resting else ""
    draft = folder / f"{group.name}.draft"
    members = list(group.members)
    draft.write_bytes(msgspec.json.encode(Report(os.getpid(), group.identity, members, resting, digest, batches)))
    draft.replace(folder / f"{group.name}.json")


async def live(replica: datatypes.Replica, folder: Path, rate: float) -> None:
    """Work until told to leave, or until the run is gone."""
    group, parent = replica.group, os.getppid()
    working = asyncio.create_task(work(replica, folder, rate))
    try:
        while not (folder / f"{group.name}.leave").exists() and os.getppid() == parent:
            if working.done():
                working.result()
            report(replica, folder, writing=not working.done())
            for other in group.members:
                if other != group.identity and (folder / f"{other}.evict").exists():
                    with contextlib.suppress(NotAMemberError):
                        group.evict(other)
            await asyncio.sleep(REPORT_SECONDS)
    finally:
        working.cancel()
        await asyncio.gather(working, return_exceptions=True)
    await replica.leave()


async def main(folder: str, rate: float, **options: Any) -> None:
    """Open the replica again after an eviction or a failed join, as a supervisor would."""
    while True:
        try:
            async with datatypes.open(**options) as replica:
                return await live(replica, Path(folder), rate)
        except (EvictedError, JoinError) as error:
            logging.warning("opens again: %s", error)
            await asyncio.sleep(1)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(main(**json.loads(sys.argv[1])))
