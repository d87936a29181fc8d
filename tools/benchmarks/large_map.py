"""The longest step of the event loop while a map of a million entries is filled, stored and opened again.

Steps are in CPU time of the loop's thread. They include collections of garbage, and the longest full one is given
too. After the first case the imported modules are frozen, since a pass over them takes longer than one over the data.
"""

import argparse
import asyncio
import gc
import tempfile
import time
from pathlib import Path
from typing import Any
from unittest import mock

from benchmarks.report import Case, write
from causalcast import datatypes

BATCH = 200
REST_S = 3


class Steps:
    """The longest step and the longest full collection since the last `case`."""

    def __init__(self) -> None:
        self.step = self.collection = self._began = 0.0
        self._run = asyncio.Handle._run

    def run(self, handle: asyncio.Handle) -> None:
        began = time.thread_time()
        self._run(handle)
        self.step = max(self.step, time.thread_time() - began)

    def collect(self, phase: str, details: dict[str, Any]) -> None:
        if phase == "start":
            self._began = time.thread_time()
        elif details["generation"] == 2:
            self.collection = max(self.collection, time.thread_time() - self._began)

    async def case(self, name: str) -> Case:
        await asyncio.sleep(REST_S)
        figures = {"longest_step_ms": self.step * 1e3, "longest_full_collection_ms": self.collection * 1e3}
        self.step = self.collection = 0.0
        return Case(name, figures)


async def measure(entries: int, journal: Path, steps: Steps) -> list[Case]:
    gc.collect()
    cases = [await steps.case("only the imported modules, before gc.freeze()")]
    gc.freeze()
    async with datatypes.open("paris", listen="127.0.0.1:0", journal=journal) as replica:
        for first in range(0, entries, BATCH):
            replica.map("carts").update({f"user {n}": n for n in range(first, min(entries, first + BATCH))})
            await replica.wait_for_room()
        gc.collect()
        cases.append(await steps.case(f"{entries:,} entries written, {BATCH} a batch"))
    async with datatypes.open("paris", listen="127.0.0.1:0", journal=journal) as again:
        assert len(again.map("carts")) == entries
        await asyncio.sleep(0)
        gc.collect()
        return [*cases, await steps.case("closed and opened again")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--entries", type=int, default=1_000_000)
    steps = Steps()
    gc.callbacks.append(steps.collect)
    timed = mock.patch.object(asyncio.Handle, "_run", lambda handle: steps.run(handle))  # noqa: PLW0108 - binds as a method
    with tempfile.TemporaryDirectory() as folder, timed:
        write("large_map", asyncio.run(measure(parser.parse_args().entries, Path(folder, "journal"), steps)))


if __name__ == "__main__":
    main()
