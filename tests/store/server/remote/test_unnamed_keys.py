"""A request that runs for another site's client shows no key of a place that its reply must not carry."""

import pytest

from causalcast.store.data.operations import Place
from tests.store.server.placed import EU, STRICT_EU, THREE, placed

pytestmark = pytest.mark.usefixtures("no_defects")

LISTINGS = ("KEYS *", "SCAN 0 COUNT 1000", "RANDOMKEY", """EVAL "return redis.call('keys', '*')" 0""")
SHOP = Place(b"shop:*", STRICT_EU.sites)


async def fill(paris, *others):
    assert await paris.pipeline(*(f"SET eu:private{each} 1" for each in range(20))) == ["OK"] * 20
    token = await paris("CAUSAL TOKEN")
    for line in others:
        assert await line(f"CAUSAL AFTER {token} 60000") == "OK"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("place", [EU, STRICT_EU], ids=["ordinary", "strict"])
@pytest.mark.parametrize("home", ["paris", "paris,london,tokyo"])
def test_the_answer_of_a_home_lists_no_key_of_a_place_since_all_sites_get_it(tmp_path, home, place):
    async def scenario(sites, paris, london, tokyo):
        await fill(paris, london, tokyo)
        for line in (london, tokyo):
            *_, (_, *listings) = await line.pipeline("MULTI", "INCR lock:a", *LISTINGS, "EXEC")
            assert listings == [["lock:a"], ["0", ["lock:a"]], "lock:a", ["lock:a"]]
        assert b"private" not in sites.network.heard["tokyo"]
        for holder in (paris, london):
            assert len(await holder("KEYS eu:*")) == 20

    placed(tmp_path, scenario, places=[place], homes=[(b"lock:*", home)])


def test_a_listing_behind_a_write_to_a_home_has_the_keys_of_the_clients_own_site(tmp_path):
    async def scenario(_, paris, london, tokyo):
        await fill(paris, london, tokyo)
        for line, count in ((paris, 20), (london, 20), (tokyo, 0)):
            _, keys = await line.pipeline("INCR lock:a", "KEYS eu:*")
            assert len(keys) == count

    placed(tmp_path, scenario, places=[STRICT_EU], homes=[(b"lock:*", ",".join(THREE))])


def test_a_holder_shows_its_guest_no_key_of_a_strict_place_with_the_same_sites(tmp_path):
    script = """EVAL "return redis.call('get', 'eu:' .. 'private0')" 1 shop:a"""

    async def scenario(sites, paris, london, tokyo):
        await fill(paris, london, tokyo)
        *_, (_, *listings) = await tokyo.pipeline("MULTI", "INCR shop:a", *LISTINGS, "EXEC")
        assert listings == [["shop:a"], ["0", ["shop:a"]], "shop:a", ["shop:a"]]
        assert (await tokyo("CAUSAL SCAN 0 shop:*"))[1] == ["shop:a"]
        assert b"private" not in sites.network.heard["tokyo"]
        assert (await tokyo(script)).startswith("-ELSEWHERE 'eu:*' is served only at paris,london")
        assert await paris(script) == "1"

    placed(tmp_path, scenario, places=[STRICT_EU, SHOP])
