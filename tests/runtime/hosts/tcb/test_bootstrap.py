"""How a process of TCB founds a group while addresses of its list are silent or late, and how often it asks them."""

import asyncio
import logging

import pytest

import causalcast
from causalcast.runtime.limits import ASK_S, HANDSHAKE_S, SEARCH_S
from causalcast.testing import Cluster
from tests.runtime.internals import dialling_host, with_store_options

BOTH = ["a:7400", "b:7400"]


def member(name, *, bootstraps=False, **options):
    return with_store_options(causalcast.open(name, listen=f"{name}:7400", **options), bootstraps=bootstraps)


def play(story):
    with Cluster(1) as cluster:
        cluster.run(story(cluster.network), 1000)


def record_dials(network, monkeypatch, caller, host):
    """Return a list that gets an entry for each attempt of `caller` to connect to `host`."""
    dials = []
    connect = network.connect

    def recording(dialling, address):
        if (dialling_host(dialling), address[0]) == (caller, host):
            dials.append(address)
        return connect(dialling, address)

    monkeypatch.setattr(network, "connect", recording)
    return dials


def test_a_founder_with_peers_does_not_wait_for_the_dial_of_a_silent_one(caplog):
    async def story(network):
        network.dial_only.add("b")
        began = network.loop.time()
        async with member("a", peers={"b": "b:7400"}) as a:
            assert ASK_S <= network.loop.time() - began < HANDSHAKE_S
            await a.close(0)

    caplog.set_level(logging.INFO, "causalcast")
    play(story)
    assert "bootstraps the group with b" in caplog.text


def test_a_founder_without_peers_names_none_in_its_log(caplog):
    async def story(_):
        async with member("a"):
            pass

    caplog.set_level(logging.INFO, "causalcast")
    play(story)
    assert "bootstraps the group" in caplog.text
    assert "bootstraps the group with" not in caplog.text


def test_a_process_that_is_told_to_found_does_so_unless_a_member_answers():
    async def story(_):
        async with member("a", join=BOTH, bootstraps=True) as a:
            assert a.status().members == ("a",)
            with pytest.raises(
                causalcast.JoinError, match="b was told to bootstrap a new group, but a group runs at a"
            ):
                await member("b", join=BOTH, bootstraps=True).__aenter__()

    play(story)


def test_a_founder_asks_a_late_process_in_two_rounds(monkeypatch):
    """The answers of one round come at different times, so they prove no moment at which nobody was a member."""

    async def story(network):
        a, b = member("a", join=BOTH), member("b", join=BOTH)
        first = asyncio.create_task(a.__aenter__())
        await asyncio.sleep(5.1)
        dials = record_dials(network, monkeypatch, "a", "b")
        second = asyncio.create_task(b.__aenter__())
        await first
        assert len(dials) == 2
        await second
        await asyncio.gather(a.close(), b.close())

    play(story)


def test_a_member_without_a_dispute_asks_a_vacant_seed_once_in_each_search(monkeypatch):
    searches = 20

    async def story(network):
        async with member("a", join=BOTH, bootstraps=True):
            dials = record_dials(network, monkeypatch, "a", "b")
            await asyncio.sleep(searches * SEARCH_S)
            assert searches / 2 <= len(dials) <= searches

    play(story)
