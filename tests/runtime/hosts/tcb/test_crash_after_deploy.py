"""A member that crashes right after a rolling deploy is evicted, although the leavers are not forgotten yet."""

import asyncio

import pytest
from msgspec.structs import replace

from causalcast.protocols.tcb import joins
from causalcast.testing import Cluster


@pytest.mark.parametrize("victim", "def")
@pytest.mark.parametrize(("crash_after_s", "is_upgrade"), [(1, False), (2, False), (1, True)])
def test_the_successors_evict_one_of_their_own(crash_after_s, is_upgrade, victim, monkeypatch):
    if is_upgrade:  # a contact of release 0.11.0 does not say whom a leaver could not reach
        record = joins.TransferredMember
        monkeypatch.setattr(joins, "TransferredMember", lambda *fields: replace(record(*fields), absent=None))
    groups = {}
    consumers = []

    async def consume(group):
        async for _ in group:
            await asyncio.sleep(0.5)  # a slow application delays the forgetting of the leavers

    async def begin_to_consume(group):
        consumers.append(asyncio.create_task(consume(group)))

    def start(name):
        groups[name] = cluster.group(name, journal=False)
        cluster.run(begin_to_consume(groups[name]))

    with Cluster(2) as cluster:
        for name in "abc":
            start(name)
        cluster.advance(3)
        for old, new in zip("abc", "def", strict=True):
            start(new)
            cluster.run(groups[old].broadcast(b"x"))
            cluster.run(groups.pop(old).close())
        cluster.advance(crash_after_s)
        cluster.kill(victim)
        del groups[victim]
        cluster.advance(90)
        assert [name for name, group in groups.items() if victim in group.members] == []
