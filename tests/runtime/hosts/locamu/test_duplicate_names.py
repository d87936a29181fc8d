"""A node that looks for its parent, and finds its own name running in another tree, reports the conflict."""

import asyncio

import causalcast
from causalcast.protocols.deployments import FOREIGN_GRACE_S
from causalcast.testing import Cluster


def test_only_the_node_that_asks_reports_that_its_name_runs_in_both_trees(tmp_path):
    async def start(name, host, *join):
        journal = tmp_path / str(len(groups))
        groups.append(causalcast.open(name, stack="locamu", listen=f"{host}:7400", join=join, journal=journal))
        return await groups[-1].__aenter__()

    async def story():
        try:
            old_root = await start("r", "reused")
            orphan = await start("r.a", "orphan", "reused:7400")
            await old_root.close(0)
            other_root = await start("r", "other")
            namesake = await start("r.a", "reused", "other:7400")
            await asyncio.sleep(2 * FOREIGN_GRACE_S)  # For the first half, their lists keep the two nodes apart.
            assert "another process runs as r.a" in orphan.status().conflict
            assert not namesake.status().conflict
            assert [each.status().phase for each in (orphan, other_root, namesake)] == ["member"] * 3
        finally:
            await asyncio.gather(*(group.close(0) for group in groups))

    groups = []
    with Cluster(1) as cluster:
        cluster.run(story(), 1000)
