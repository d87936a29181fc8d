"""A newer format of messages is written only once all sites read it."""

from __future__ import annotations

import pytest

from causalcast.store.errors import ReplyError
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
