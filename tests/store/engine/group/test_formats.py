"""A newer format of messages is written only once all sites read it."""

from __future__ import annotations

import asyncio

import pytest

from causalcast.store.data.operations import FORMAT_3
from causalcast.store.engine.access.first_commands import FIRST_COMMANDS
from causalcast.store.errors import ReplyError
from causalcast.store.table import every_command
from tests.store.server.nearby import run
from tests.store.world import World


def test_a_format_waits_for_every_site_and_then_spreads_and_stays():
    world = World(3)
    a, b, c = world.nodes
    a.engine.formats.announced.update(b=1)
    with pytest.raises(ReplyError, match=r"FEATURE needs store format 2, .* by b, c: upgrade"):
        a.engine.formats.require(2, "FEATURE")
    a.engine.formats.announced.update(b=2, c=2)
    a("set k 1")
    world.exchange()
    assert world.logs[0][-1][1][0] == 1, "nothing has needed format 2 yet"
    assert a.engine.formats.adopt(2)
    a("set k 2")
    world.exchange()
    b.restart()
    world.join(c)
    assert all(node.engine.formats.adopt(2) and node("get k") == b"2" for node in world.nodes)


def test_format_3_waits_for_a_site_of_0_1_2_also_after_a_restart_and_a_rollback():
    world = World(3)
    a, b, _ = world.nodes
    a.engine.formats.hear("b", FORMAT_3)
    for newest in 2, FORMAT_3, 2:
        a.engine.formats.hear("c", newest)
        a.restart()
        assert a.engine.formats.lagging(FORMAT_3) == ([] if newest == FORMAT_3 else ["c"])
    assert not a.engine.formats.adopt(FORMAT_3)
    assert a.engine.formats.adopt(2)
    a.engine.formats.hear("c", FORMAT_3)
    assert a.replica.format == 2, "an announcement alone adopts nothing"
    assert a.engine.formats.adopt(FORMAT_3)
    a("set k 1")
    world.exchange()
    b.restart()
    assert b.replica.format == FORMAT_3


def test_a_site_that_restarts_alone_remembers_that_the_others_are_upgraded(tmp_path):
    async def scenario(sites):
        await asyncio.sleep(3)
        await sites.stop("tokyo")
        await sites.stop("paris")
        await sites.start("paris")
        assert sites.engine("paris").replica.format == 1
        assert await (await sites.dial("paris")).pipeline("pfadd p a", "xgroup create s g $ mkstream") == [1, "OK"]

    run(tmp_path, scenario)


def test_a_site_that_has_gone_back_to_the_first_release_is_not_remembered_as_upgraded():
    node = World(2).nodes[0]
    for newest, lagging in (2, []), (1, ["b"]):
        node.engine.formats.hear("b", newest)
        node.restart()
        assert node.engine.formats.lagging(2) == lagging


def test_a_home_of_the_first_release_is_named_when_it_lacks_a_command():
    node = World(2).nodes[0]
    node.engine.formats.hear("b", 1)
    later = [entry for name, entry in every_command().items() if entry.writes and name not in FIRST_COMMANDS]
    assert {"pfadd", "geoadd", "xack", "hexpire", "xgroup|create"} <= {entry.name for entry in later}
    for entry in later:
        with pytest.raises(ReplyError, match="at the home b, whose release lacks it: upgrade b"):
            node.engine.homes.forwarding.forward(node.client, "b", [(every_command()["set"], []), (entry, [])])
