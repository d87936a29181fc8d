"""Consumers at two sites, on a stream that has a home."""

import asyncio

import pytest

from tests.store.server.nearby import ROUND_TRIP_S, run


@pytest.fixture(params=["paris", "paris,tokyo"])
def at_two_sites(request, tmp_path):
    return lambda scenario: run(tmp_path, scenario, homes=[(b"q*", request.param)])


def test_each_entry_is_delivered_once_and_idle_consumers_ask_only_for_what_there_is(at_two_sites):
    @at_two_sites
    async def _(sites):
        paris, workers = await sites.dial("paris"), {}
        for group in "gh":
            await paris(f"xgroup create q {group} $ mkstream")
        await (await sites.dial("tokyo")).until("xlen q", 0)
        await asyncio.sleep(5 * ROUND_TRIP_S)
        for group, number in [(group, number) for group in "gh" for number in range(6)]:
            workers[group, number] = await sites.dial("paris" if number == 5 else "tokyo")
            workers[group, number].send(f"xreadgroup group {group} {number} count 1 block 0 streams q >")
            await asyncio.sleep(0.01)
        for number in range(1, 7):
            await paris(f"xadd q {number} f v")
            await asyncio.sleep(5 * ROUND_TRIP_S)
        got = sorted([(group, (await each.read())[0][1][0][0]) for (group, _), each in workers.items()])
        assert got == [(group, f"{number}-0") for group in "gh" for number in range(1, 7)]
        tokyo = sites.engine("tokyo")
        assert (tokyo.statistics.events["forwarded_commands"] <= 12, tokyo.waiting.claims) == (True, {})
        assert await workers["g", 0].pipeline("xack q g 1 2 3 4 5 6", "xpending q g") == [6, [0, None, None, None]]
        assert await workers["g", 0]("xreadgroup group g 0 block 50 streams q >") is None


@pytest.mark.sampled(3)
@pytest.mark.parametrize("ending", ["del q", "xgroup destroy q g", "rename q q2"])
def test_a_blocked_consumer_learns_that_its_group_has_gone(at_two_sites, ending):
    @at_two_sites
    async def _(sites):
        paris, tokyo = await sites.dial("paris"), await sites.dial("tokyo")
        assert (await tokyo("xreadgroup group g c block 0 streams q >")).startswith("-NOGROUP")
        await paris("xgroup create q g $ mkstream")
        tokyo.send("xreadgroup group g c block 0 streams q >")  # before the group has arrived
        await asyncio.sleep(5 * ROUND_TRIP_S)
        assert any(each.block for each in sites.engine("tokyo").clients.values())
        await paris(ending)
        assert (await tokyo.read()).startswith("-NOGROUP")


def test_a_group_goes_on_at_the_successor_of_its_home_and_at_the_home_that_returns(tmp_path):
    async def scenario(sites):
        producer, workers = await sites.dial("tokyo"), [await sites.dial(name) for name in ("tokyo", "lima")]
        await producer.pipeline("xgroup create q g $ mkstream", "xadd q 1 f v", "xreadgroup group g dead streams q >")
        for number, worker in enumerate(workers):
            worker.send(f"xreadgroup group g {number} count 1 block 0 streams q >")
        await asyncio.sleep(5 * ROUND_TRIP_S)
        await sites.kill("paris")
        for number in (2, 3):
            await producer.until(f"xadd q {number} f v", f"{number}-0")
        assert sorted([(await worker.read())[0][1][0][0] for worker in workers]) == ["2-0", "3-0"]
        assert await producer("xack q g 2 3") == 2
        assert await producer("xautoclaim q g heir 0 0 justid") == ["0-0", ["1-0"], []]
        await sites.start("paris")
        await (await sites.dial("paris")).until("xpending q g", [1, "1-0", "1-0", [["heir", "1"]]])

    run(tmp_path, scenario, names=("paris", "tokyo", "lima"), homes=[(b"q", "paris,tokyo,lima")])
