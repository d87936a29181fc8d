"""The bound on what catching up may cost, for a member that returns over a slow line while nothing else fails."""

import asyncio
import itertools
from typing import Final

from chaos.groups.members import Member, World

COPIES: Final = 3
"""What the member lacks may cross its line so often."""
FINDING_S: Final = 45.0
"""The time for finding the group again. After five minutes, an overlay calls its seeds only every 30 s."""


async def judge(world: World, member: Member, bytes_per_s: int) -> None:
    """Wait until `member` has all that the others have now. Fail once that has taken too many seconds or bytes."""
    oracle = world.oracle
    began = world.loop.time()
    due = oracle.surviving(world.lives)

    def lacking() -> int:
        life = member.life
        return due if life is None else due & sum(oracle.lacks(life, topic) for topic in life.since)

    copy = due if world.plan.has_state else lacking()
    copy_bytes = sum(sent.size for number, sent in enumerate(oracle.messages) if copy >> number & 1)
    before = _carried_to(world, member)
    while lacking():
        await asyncio.sleep(1)
        seconds = world.loop.time() - began
        carried = _carried_to(world, member) - before
        if carried > COPIES * copy_bytes or seconds > FINDING_S + COPIES * copy_bytes / bytes_per_s:
            cost = f"{seconds:.0f} s and {carried:,} bytes, at {bytes_per_s:,} a second"
            oracle.fail("catching up", f"{member.name} has not got {copy_bytes:,} bytes within {cost}")
            return
    oracle.counts["catch-ups judged"] += 1


def _carried_to(world: World, member: Member) -> int:
    hosts = [host for other in world.members.values() for host in other.hosts]
    return sum(world.loop.network.carried[link] for link in itertools.product(hosts, member.hosts))
