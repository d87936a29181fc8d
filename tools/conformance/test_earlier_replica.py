"""A replica of the last release takes part until something new is written, and then refuses it in so many words."""

import asyncio
import sys
import time

from causalcast import datatypes
from harness.ports import free_address
from harness.processes import Child
from harness.releases import FORMAT_1_RELEASE, FORMAT_2_RELEASE, environment_of

PATIENCE_S = 90
EARLIER = """
import asyncio, sys
from causalcast import datatypes

async def main(listen, contact, journal):
    try:
        async with datatypes.open("earlier", listen=listen, join=contact, journal=journal) as replica:
            replica.sequence("cards").append("theirs")
            async for _ in replica.changes():
                print(replica.value, flush=True)
    except datatypes.VersionError as error:
        print(error)
    try:
        await datatypes.open("joiner", listen="127.0.0.1:0", join=contact).__aenter__()
    except datatypes.VersionError as error:
        print(error)

asyncio.run(main(*sys.argv[1:]))
"""


def test_an_earlier_replica_stops_at_a_move_and_has_it_after_its_upgrade(tmp_path):
    environment, address, journal = environment_of(FORMAT_1_RELEASE), free_address(), tmp_path / "journal"

    async def run():
        async with datatypes.open("new", listen="127.0.0.1:0") as new:
            cards, changes, version = new.sequence("cards"), new.changes(), new.text("t").version()
            command = sys.executable, "-c", EARLIER, address, new.group.address, str(journal)
            earlier = Child("earlier", command, tmp_path)
            earlier.environment = environment
            async with earlier:
                await anext(changes)
                with new.batch():
                    cards.append("mine")
                    new.text("t").edit([(0, 0, "edited")], version=version)
                assert await earlier.read_line() == b"{'cards': ['theirs', 'mine'], 't': 'edited'}\n"
                cards.move(1, 0)
                batch, state = (await earlier.output.read()).decode().splitlines()
            assert batch.startswith("a batch has format version 2")
            assert state.startswith("the state has format version 2")
            async with datatypes.open("earlier", listen=address, join=new.group.address, journal=journal) as upgraded:
                await upgraded.wait_for(new.token())
                assert upgraded.value == new.value == {"cards": ["mine", "theirs"], "t": "edited"}
                await upgraded.close(0)
            await new.close(0)

    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))


LAST = """
import asyncio, sys
from causalcast import datatypes

async def main(contact, journal):
    async with datatypes.open("last", listen="127.0.0.1:0", join=contact, journal=journal) as replica:
        print("joined", flush=True)
        input()  # it blocks the loop, so the next writes are concurrent with the other's
        replica.update({"alone": 5, "in_a_batch": 5})
        replica.expiring("rate").increment("client", seconds=600)
        await replica.wait_for(await asyncio.to_thread(input), 60)
        print(replica["alone"], replica["in_a_batch"], replica["moved"], replica.expiring("rate")["client"], flush=True)

asyncio.run(main(*sys.argv[1:]))
"""


def test_a_replica_of_0_1_2_agrees_on_defaults_windows_and_migrations(tmp_path):
    environment = environment_of(FORMAT_2_RELEASE)

    async def run():
        async with datatypes.open("new", listen="127.0.0.1:0", journal=tmp_path / "new") as new:
            command = sys.executable, "-c", LAST, new.group.address, str(tmp_path / "last")
            last = Child("last", command, tmp_path)
            last.environment = environment
            async with last:
                assert await last.read_line() == b"joined\n"
                new._host.now_us = lambda: time.time_ns() // 1000 + 60 * 10**6  # as assignments, these would win
                new.setdefault("alone", 100)
                with new.batch():
                    new.setdefault("in_a_batch", 100)
                    new.counter("hits").increment(7)
                new.expiring("rate").increment("client", seconds=600)
                last.tell("")
                await new.migrate(lambda: new.counter("moved").increment(new.pop("hits")))
                await new.replicated(machines=2)
                last.tell(str(new.token()))
                assert await last.read_line() == b"5 5 7 2\n"
                assert (new["alone"], new["in_a_batch"], new.expiring("rate")["client"]) == (5, 5, 2)

    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))
