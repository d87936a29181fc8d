"""CAUSAL EVICT answers when it has taken effect, and CAUSAL REPLACE puts one site in the place of another."""

from causalcast.store.data.operations import Place
from tests import clock
from tests.store.server.nearby import run
from tests.store.server.placed import THREE, whole

FOUR = (*THREE, "berlin")
HOMES = [(b"lock:*", "paris,london,tokyo"), (b"jobs", "london"), (b"both", "london,berlin,paris"), (b"own", "tokyo")]
PLACES = [Place(b"eu:*", ("london", "paris"), strict=True), Place(b"uk:*", ("london",))]


async def lists(line, table):
    return {row[1]: row[3] for row in await line(f"CAUSAL {table}")}


def test_a_change_of_homes_or_places_can_follow_an_eviction_at_once(tmp_path):
    async def scenario(sites):
        paris = await sites.dial("paris")
        await sites.kill("london")
        steps = "CAUSAL EVICT london", "CAUSAL HOME lock:* paris,tokyo", "CAUSAL PLACE eu:* paris"
        assert await paris.pipeline(*steps) == ["OK"] * 3

    run(tmp_path, scenario, THREE)


def test_an_eviction_that_waits_for_another_dead_site_says_so(tmp_path):
    async def scenario(sites):
        paris = await sites.dial("paris")
        for name in ("london", "tokyo"):
            await sites.kill(name)
        reply = await paris("CAUSAL EVICT london")
        assert reply == "PENDING the eviction of london ends when these are back or evicted too: tokyo"
        assert await paris.pipeline("CAUSAL EVICT tokyo", "CAUSAL HOME lock:* paris") == ["OK", "OK"]

    run(tmp_path, scenario, THREE)


def test_one_command_replaces_a_dead_site_in_all_lists(tmp_path):
    async def scenario(sites):
        await whole(sites)
        london, tokyo, berlin = [await sites.dial(name) for name in FOUR[1:]]
        assert await london.pipeline("RPUSH jobs a", "WAIT 3 0", "SET eu:1 kept", "WAIT 1 0") == [1, 3, "OK", 1]
        await sites.kill("london")
        await sites.connected()
        for refused, text in (
            ("london berlin", "only london holds 'uk:*'"),
            ("londn berlin", "is it london?"),
            ("london berln FORCE", "is it berlin?"),
            ("berlin berlin", "name the site"),
        ):
            assert text in await tokyo(f"CAUSAL REPLACE {refused}")
        with sites.apart("paris"):
            await clock.until(lambda: len(sites.engine("tokyo").sites.connected()) == 1)
            assert "needs paris" in await tokyo("CAUSAL REPLACE london berlin FORCE")
        await sites.connected()
        assert len(sites.engine("tokyo").sites.others()) == 3

        assert await tokyo("CAUSAL REPLACE london berlin FORCE") == "OK"
        homes = {"lock:*": "paris,berlin,tokyo", "jobs": "berlin", "both": "berlin,paris", "own": "tokyo"}
        assert await lists(tokyo, "HOMES") == homes
        assert await lists(tokyo, "PLACES") == {"eu:*": "berlin,paris", "uk:*": "berlin"}
        assert (await tokyo("GET eu:1")).startswith("-ELSEWHERE")
        assert await tokyo.pipeline("LPOP jobs", "SET uk:1 new", "SET lock:1 me NX") == ["a", "OK", "OK"]
        assert await berlin.pipeline("GET eu:1", "GET uk:1") == ["kept", "new"]

    run(tmp_path, scenario, FOUR, HOMES, PLACES)


def test_it_replaces_a_site_that_no_list_names(tmp_path):
    async def scenario(sites):
        tokyo = await sites.dial("tokyo")
        await sites.kill("london")
        await sites.connected()
        assert await tokyo("CAUSAL REPLACE london berlin") == "OK"
        assert sorted(sites.engine("tokyo").peers.member_names()) == ["berlin", "paris", "tokyo"]

    run(tmp_path, scenario, FOUR)


def test_a_living_site_hands_its_keys_over_and_stays(tmp_path):
    async def scenario(sites):
        await whole(sites)
        london, tokyo = [await sites.dial(name) for name in THREE[1:]]
        await london("SET uk:1 kept")
        assert await london("CAUSAL REPLACE london tokyo") == "OK"
        assert await tokyo("KEYS *") == ["uk:1"]
        assert await london.pipeline("DBSIZE", "GET uk:1") == [0, "kept"]

    run(tmp_path, scenario, THREE, HOMES[:2], PLACES)
