"""What followers cost a member, on sockets, and how soon they have a write, on the virtual network.

On sockets the member has a journal, and all followers run in a second process. The share of a core is the member's.
One process cannot apply 100,000 writes a second. So ten followers are whole, and the rest only read and ping.
"""

import asyncio
import gc
import logging
import resource
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.report import Case, write
from causalcast import datatypes
from causalcast.datatypes.documents.stream import OFFER, Accept, Follow, Ping
from causalcast.datatypes.followers.host import PING_S
from causalcast.runtime.links.clients import FOLLOWERS as SERVICE
from causalcast.runtime.links.clients import ClientDialler, message_frame
from causalcast.runtime.transport.address import Address
from causalcast.testing import Cluster
from harness.processes import Child

FOLLOWERS = 1000
WHOLE_FOLLOWERS = 10
SECONDS = 15
LARGE_VALUES = 100_000
"""Values of 1,000 bytes each."""


async def _only_read(dialler: ClientDialler, address: str, has_copy: asyncio.Event) -> None:
    async with dialler.link(Address.parse(address), SERVICE) as link:
        link.send(message_frame(Follow(None)))
        await link.read(OFFER)
        link.on_message = lambda _: has_copy.set()
        link.send(message_frame(Accept(copy=True)))
        while True:
            await asyncio.sleep(PING_S)
            link.send(message_frame(Ping((0.0, 0.0), is_ahead=False)))


async def _follow(address: str, count: int) -> None:
    """Be the second process: say when all followers have their copy, and end with the input."""
    followers = [datatypes.follow(address) for _ in range(min(count, WHOLE_FOLLOWERS))]
    await asyncio.gather(*(each.__aenter__() for each in followers))
    dialler = ClientDialler(None, None)
    readers = []
    for _ in range(count - len(followers)):
        has_copy = asyncio.Event()
        readers.append(asyncio.create_task(_only_read(dialler, address, has_copy)))
        await has_copy.wait()
    gc.freeze()
    print("following", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    await asyncio.gather(*(each.close() for each in followers))


async def _start_followers(replica: datatypes.Replica, count: int, folder: Path) -> Child:
    child = Child("followers", [sys.executable, "-m", __spec__.name, replica.group.address, str(count)], folder)
    await child.start()
    await child.read_line()
    return child


async def _share_of_a_core(replica: datatypes.Replica, rate: int) -> float:
    """Return the percent of a core that this process takes while it makes `rate` writes a second."""
    began, cpu = time.monotonic(), time.process_time()
    for number in range(rate * SECONDS):
        replica.map("flags")[f"flag{number % 200}"] = number
        await asyncio.sleep(began + (number + 1) / rate - time.monotonic())
    await asyncio.sleep(began + SECONDS - time.monotonic())
    if replica.status().followers != FOLLOWERS:
        raise SystemExit(f"only {replica.status().followers} followers have stayed")
    return 100 * (time.process_time() - cpu) / (time.monotonic() - began)


async def _many_followers(replica: datatypes.Replica, folder: Path) -> list[Case]:
    replica.map("flags").update({f"flag{number}": "v" * 80 for number in range(200)})
    child = await _start_followers(replica, FOLLOWERS, folder)
    await asyncio.sleep(2)
    cases = [
        Case(f"{FOLLOWERS:,} followers, {rate} writes a second", {"core_%": await _share_of_a_core(replica, rate)})
        for rate in (0, 100)
    ]
    await child.end_input()
    return cases


async def _large_copy(replica: datatypes.Replica, folder: Path) -> list[Case]:
    for first in range(0, LARGE_VALUES, 200):
        replica.map("large").update({str(number): bytes(1000) for number in range(first, first + 200)})
        await replica.wait_for_room()
    await asyncio.sleep(15)  # for the member's own checkpoints
    starting = asyncio.create_task(_start_followers(replica, 1, folder))
    longest = 0.0
    while not starting.done():
        before = time.thread_time()
        await asyncio.sleep(0)
        longest = max(longest, time.thread_time() - before)
    await starting.result().end_input()
    return [Case("a copy of 100 MB", {"member_pause_cpu_ms": longest * 1e3})]


async def _on_sockets() -> list[Case]:
    cases = []
    for measure in (_many_followers, _large_copy):
        with tempfile.TemporaryDirectory() as folder:
            member = datatypes.open("paris", listen="127.0.0.1:0", journal=f"{folder}/journal", followers="write")
            async with member as replica:
                gc.freeze()
                cases += await measure(replica, Path(folder))
    return cases


def _on_virtual_network() -> list[Case]:
    with Cluster(seed=1) as cluster:
        now = cluster.network.loop.time
        members = "paris", "tokyo", "lima"
        for name in members:
            cluster.replica(name, followers="write")
        began = now()
        followers = cluster.followers([f"web{number}" for number in range(FOLLOWERS)])
        joining_s = now() - began
        delays: list[float] = []
        for follower in followers:
            follower.subscribe(lambda _, follower=follower: delays.append(now() - follower["at"]), "at")  # type: ignore[misc]
        for name in members * 4:
            cluster[name]["at"] = now()
            cluster.advance(cluster.random.random())
        cluster.advance(1)
        p99_ms = sorted(delays)[len(delays) * 99 // 100] * 1e3
        changes: list[datatypes.Change] = []
        for follower in followers:
            follower.subscribe(changes.append)
        for name in members:
            cluster.restart(name)
            for _ in range(4):
                cluster[name].counter("writes").increment()
                cluster.advance(0.5)
        cluster.settle()
        copies = sum(not change.dot.counter for change in changes)  # a new copy is announced as batch 0
    figures = {"joining_s": joining_s, "p99_ms": p99_ms, "copies_after_restarts": copies}
    return [Case(f"{FOLLOWERS:,} followers of three members, virtual network", figures)]


def main() -> None:
    """Measure, or with arguments be the second process."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(4 * FOLLOWERS, most) if most > 0 else 4 * FOLLOWERS, most))
    logging.disable(logging.WARNING)
    if sys.argv[1:]:
        asyncio.run(_follow(sys.argv[1], int(sys.argv[2])))
    else:
        write("followers", asyncio.run(_on_sockets()) + _on_virtual_network())


if __name__ == "__main__":
    main()
