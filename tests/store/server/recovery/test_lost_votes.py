"""A restored voter decides an entry that the other sites have, and have dropped. The write must be listed as lost."""

import asyncio
import contextlib
import sqlite3

import pytest
import redis.asyncio

from causalcast.store.engine.homes.dropped import KEPT_BYTES
from tests.store.server.peers.support import ALL, ask, cut, store

OPTIONS = "--home", f"h:*={ALL}", "--set", "failover-timeout=500", "--set", "home-timeout=30000"


@pytest.mark.parametrize("padding", [0, KEPT_BYTES])
def test_a_write_that_only_a_restored_voter_has_decided_is_listed(padding):
    with store(*OPTIONS) as cluster:
        london, network = cluster["london"], cluster.network
        london.terminate()
        cluster.advance(3)
        snapshot = london.disk.snapshot()
        cut(cluster, "paris", "london")
        network.stall("tokyo", "paris", 9)
        network.stall("paris", "tokyo", 5)
        london.start()

        async def write():
            return asyncio.create_task(
                redis.asyncio.Redis(host="paris", socket_timeout=60).set("h:k", "acknowledged" + "." * padding)
            )

        writing = cluster.run(write())
        cluster.advance(1)
        assert ask(cluster, "tokyo", "set", "h:other", "1") == "OK"
        cut(cluster, "london", "tokyo")
        london.restore_disk(snapshot)
        network.mend("paris", "london")
        network.mend("london", "paris")
        london.start()
        assert cluster.run(writing)
        cluster.advance(10)
        cluster.heal()
        cluster.advance(60)
        cluster.settle()

        assert ask(cluster, "paris", "get", "h:k") is None
        assert str(ask(cluster, "paris", "causal", "lost", "list")).count("acknowledged") == 1
        ask(cluster, "paris", "causal", "lost", "replay", "unproven")
        assert b'"h:k" "acknowledged' in cluster["paris"].disk.snapshot()["journal.lost.withheld"]
        cluster["tokyo"].terminate()
        cluster.advance(10)
        with contextlib.closing(sqlite3.connect(cluster["tokyo"].disk.folder / "journal")) as journal:
            rows = [name for (name,) in journal.execute("SELECT key FROM state")]
        assert (b"!dropped" in rows) == (not padding)
