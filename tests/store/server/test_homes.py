"""Whole sites whose homes move: by a command, when a site ends, by majority, and with the table."""

from __future__ import annotations

import asyncio
import time

from tests import clock
from tests.store.server.nearby import run

NAMES = ("paris", "london", "tokyo")
ALL = ",".join(NAMES)


def at_three_sites(tmp_path, **settings):
    return lambda scenario: run(tmp_path, scenario, NAMES, [(b"h*", ALL)], **settings)


async def home_of(line, pattern="h*"):
    rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in await line("causal homes")]
    return next((row["home"] for row in rows if row["pattern"] == pattern and row["reachable"]), None)


class Counting:
    """Clients that increment one key without a pause, and accept nothing but numbers."""

    def __init__(self, *lines):
        self.numbers, self.longest, self._ends = [], 0, False
        self._tasks = [asyncio.create_task(self._count(line)) for line in lines]

    async def _count(self, line):
        while not self._ends:
            began = time.monotonic()
            self.numbers.append(await line("incr h"))
            self.longest = max(self.longest, time.monotonic() - began)
            await asyncio.sleep(0.1)

    async def go_on(self):
        count = len(self.numbers)
        await clock.until(lambda: len(self.numbers) > count + 2 * len(self._tasks))

    async def end(self):
        await self.go_on()
        self._ends = True
        await asyncio.gather(*self._tasks)
        assert set(map(type, self.numbers)) == {int}, self.numbers
        assert sorted(self.numbers) == list(range(1, len(self.numbers) + 1))


def test_a_home_with_three_sites_survives_a_hand_over_an_end_and_a_cut(tmp_path):
    @at_three_sites(tmp_path)
    async def _(sites):
        paris, tokyo = await sites.dial("paris"), await sites.dial("tokyo")
        counting = Counting(await sites.dial("tokyo"), await sites.dial("tokyo"))
        await counting.go_on()
        assert await paris("causal handover london") == 1
        assert await home_of(paris) == "london"
        await counting.go_on()
        await sites.stop("london")
        await counting.go_on()
        assert await home_of(tokyo) == "paris"
        assert counting.longest < 1
        await sites.start("london")
        await sites.connected()
        with sites.apart("paris"):
            await counting.go_on()
            await counting.go_on()
            assert await home_of(tokyo) != "paris"
            await clock.until(lambda: not sites.servers["paris"].site.connected())
            assert await paris("incr ordinary") == 1
            assert (await paris("incr h")).startswith(f"-LOADING the home of this key needs a majority of {ALL}")
        await counting.end()
        await paris.until("get h", str(len(counting.numbers)))


def test_a_single_home_is_lent_while_its_site_restarts(tmp_path):
    async def scenario(sites):
        tokyo = await sites.dial("tokyo")
        counting = Counting(await sites.dial("tokyo"))
        await counting.go_on()
        await sites.stop("paris")
        await counting.go_on()
        assert await home_of(tokyo) == "tokyo"
        await sites.start("paris")
        await clock.until(lambda: sites.engine("paris").homes.placement.is_direct("paris"))
        await counting.go_on()
        assert await tokyo("causal handover tokyo h*") == 1
        await counting.end()
        assert await home_of(await sites.dial("paris")) == "tokyo"

    run(tmp_path, scenario, homes=[(b"h*", "paris")])
