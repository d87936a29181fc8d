"""Trouble between the holders of a place stops nothing else, unless the place is strict, which raises an alarm."""

import asyncio
import secrets

import pytest

from causalcast.store.data.operations import Place
from causalcast.store.engine.coordination.sentinel import NOTICING_S
from causalcast.store.engine.places.ciphers import KEY_BYTES, Opener, Sealer
from causalcast.store.engine.places.sealing import PRIVATE_KEY_ROW, Sealing
from tests import clock
from tests.store.server.placed import EU, STRICT_EU, THREE, placed

pytestmark = pytest.mark.usefixtures("no_defects")

LOCKS = [(b"lock:*", ",".join(THREE))]
HOLDERS = [frozenset(("paris", "london"))]


def behind(sites, name):
    figures = sites.servers[name].figures()
    return figures["places_behind"], figures["places_wait_for"]


def test_only_the_recipients_open_a_batch_and_only_an_intact_one():
    one, other, stranger = (Opener(secrets.token_bytes(KEY_BYTES)) for _ in range(3))
    sealer = Sealer([one.public_key, other.public_key])
    sealed = sealer.seal(b"MARKER")
    assert b"MARKER" not in sealed
    assert sealed != sealer.seal(b"MARKER")
    assert [each.open(sealed) for each in (one, other, stranger)] == [b"MARKER", b"MARKER", None]
    for at in range(len(sealed)):
        damaged = sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :]
        assert one.open(damaged) in {None, b"MARKER"}  # the other's part of the envelope does not matter
        assert one.open(sealed[:at]) is None


def test_holders_that_are_cut_off_from_each_other_go_on_through_a_site_that_cannot_read_their_writes(tmp_path):
    async def scenario(sites, paris, london, tokyo):
        sites.network.cut(HOLDERS)
        assert await asyncio.gather(paris("SADD eu:MARKER a"), london("SADD eu:MARKER b")) == [1, 1]
        for line in (paris, london):
            await line.until("SCARD eu:MARKER", 2)
        assert await paris.pipeline("SET eu:cause 1", "WAIT 2 9000", "SET effect 1") == ["OK", 1, "OK"]
        await london.until("GET effect", "1")
        assert await london("GET eu:cause") == "1"
        await clock.until(lambda: len(sites.engine("paris").sites.connected()) == 1)
        assert [await line("INCR lock:a") for line in (paris, london, tokyo)] == [1, 2, 3]
        await sites.start("lima")
        secret = sites.engine("paris").replica.own_rows[PRIVATE_KEY_ROW]
        for name in ("tokyo", "lima"):
            known = sites.network.heard[name] + b"".join(each.read_bytes() for each in tmp_path.glob(f"{name}*"))
            assert b"MARKER" not in known
            assert secret not in known

    placed(tmp_path, scenario, homes=LOCKS, home_timeout=30_000)


def test_a_holder_that_is_still_starting_gives_a_joiner_no_key_of_a_place(tmp_path):
    async def scenario(sites, paris, _london):
        await paris.pipeline("SET eu:MARKER 1", "WAIT 1 0")
        await sites.stop("paris")
        with sites.apart("london"):  # paris waits for london's answer before it loads its state
            sites.network.cut([frozenset(("london", "lima"))])
            await asyncio.gather(sites.start("paris"), sites.start("lima"))
        assert b"MARKER" not in sites.network.heard["lima"]

    placed(tmp_path, scenario, ("paris", "london"), [STRICT_EU])


@pytest.mark.sampled(1)
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_holder_gets_the_last_write_of_a_dead_one_from_a_third_site(tmp_path, end):
    async def scenario(sites, paris, _london, tokyo):
        await getattr(sites, end)("london")
        assert await paris.pipeline("SET eu:a 1", "SET lock:a 1") == ["OK", "OK"]
        await sites.kill("paris")
        await sites.start("london")
        assert await tokyo.pipeline("INCR lock:a", "GET eu:a") == [2, "1"]
        await sites.kill("london")  # the journal repeats what it has opened
        await sites.start("london")
        assert await (await sites.dial("london"))("GET eu:a") == "1"

    placed(tmp_path, scenario, homes=LOCKS, home_timeout=30_000)


@pytest.mark.parametrize("method", ["hear", "open"])
def test_a_holder_whose_key_is_unknown_or_wrong_gets_the_writes_directly(tmp_path, monkeypatch, method):
    """A site of 0.1.2 tells no key."""

    async def scenario(_sites, paris, london, _tokyo):
        await paris.pipeline(*["INCR eu:a", "INCR all"] * 20)
        await london.until("MGET eu:a all", ["20", "20"])

    monkeypatch.setattr(Sealing, method, lambda *_: None)
    placed(tmp_path, scenario)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("places", [[STRICT_EU], [EU, Place(b"secret:*", EU.sites, strict=True)]])
def test_a_strict_place_reaches_no_third_site_and_a_holder_says_whom_it_waits_for(tmp_path, caplog, places):
    async def scenario(sites, paris, london, tokyo):
        sites.network.cut(HOLDERS)
        before = len(sites.network.heard["tokyo"])
        await paris.pipeline([b"SET", b"eu:a", secrets.token_bytes(50_000)], "SET effect 1")
        await tokyo.until("GET effect", "1")
        assert len(sites.network.heard["tokyo"]) - before < 50_000
        await clock.until(lambda: "london applies no writes of other sites, since it lacks one of paris" in caplog.text)
        assert [behind(sites, name) for name in THREE] == [(0, ""), (len(places), "paris"), (0, "")]
        # london is unfit by now, and closes its clients twice.
        await asyncio.sleep(NOTICING_S)
        london = await sites.dial("london")
        assert await london("GET effect") is None
        sites.network.heal(HOLDERS)
        await london.until("GET effect", "1")
        assert behind(sites, "london") == (0, "")

    placed(tmp_path, scenario, places=places)
