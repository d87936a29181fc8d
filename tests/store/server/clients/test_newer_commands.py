"""Commands of Redis 7.2 and later whose effect no comparison of replies shows."""

import asyncio

from tests.store.server import nearby


def test_with_a_home_ifeq_is_an_exact_compare_and_set_and_only_the_holder_frees_a_lock(tmp_path):
    async def scenario(sites):
        lines = [await sites.dial(name) for name in ("paris", "tokyo")]

        async def count(line):
            for _ in range(5):
                while not await line(f"set h {int(old := await line('get h')) + 1} ifeq {old}"):
                    await asyncio.sleep(0.01)
                await asyncio.sleep(0.03)

        await lines[1]("set h 0")
        await asyncio.gather(*map(count, lines))
        assert await lines[0].pipeline("get h", "set h mine") == ["10", "OK"]
        assert await lines[1].pipeline("delifeq h 10", "delifeq h mine") == [0, 1]

    nearby.run(tmp_path, scenario, homes=[(b"h", "paris")])


def test_waitaof_counts_this_disk_and_the_other_sites(tmp_path):
    async def scenario(sites):
        line, fixed = await sites.dial("paris"), sites.engine("paris").config.fixed
        fixed["appendonly"] = "yes"
        assert await line.pipeline("set k 1", "waitaof 1 1 0") == ["OK", [1, 1]]
        with sites.apart("tokyo"):
            assert await line.pipeline("set k 2", "waitaof 1 1 500") == ["OK", [1, 0]]
        fixed["appendonly"] = "no"
        assert await line("waitaof 0 1 0") == [0, 1]
        assert "appendonly is disabled" in await line("waitaof 1 0 0")
        await sites.start("without-a-disk", journal=False)
        await sites.connected()
        assert await line.pipeline("set k 3", "wait 2 0", "waitaof 0 2 500") == ["OK", 2, [0, 1]]

    nearby.run(tmp_path, scenario)


def test_clients_name_their_library_read_without_touching_and_are_killed_by_age(tmp_path):
    async def scenario(sites):
        old = await sites.dial("paris")
        await old.pipeline("client setinfo lib-name app", "client setinfo lib-ver 1.2", "set k 1", "client no-touch on")
        await asyncio.sleep(3.5)
        assert await old.pipeline("get k", "object idletime k", "touch k", "object idletime k") == ["1", 3, 1, 0]
        assert (await old("client info")).endswith(" lib-name=app lib-ver=1.2\n")
        young, younger = await sites.dial("paris"), await sites.dial("paris")
        assert await young("client kill maxage 3") == 1
        assert await younger("ping") == "PONG"

    nearby.run(tmp_path, scenario, ["paris"], maxmemory_policy="allkeys-lru")
