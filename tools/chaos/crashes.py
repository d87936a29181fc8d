"""A crash in the middle of a broadcast, and the check that it does not stop the survivors."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from harness.network import Network
from harness.processes import RunError

if TYPE_CHECKING:
    from chaos.members import Member

POLL_SECONDS: Final = 0.05
WITNESS_SECONDS: Final = 8.0
"""How long the last message may take to its one receiver, which other faults may hold up."""
SURVIVOR_SECONDS: Final = 90.0


async def crash_amid_broadcast(victim: Member, survivors: Sequence[Member], network: Network) -> bool:
    """Kill `victim` for good when its last message has reached only the first survivor; returns whether it had.

    That survivor then answers. Raises `RunError` unless the answer reaches the others, though nobody evicts.
    """
    witness, *others = survivors
    pairs = [frozenset((victim.name, other.name)) for other in others]
    network.cut(pairs)
    last = victim.say(marked=True)
    await _missed_by(last, victim, [witness], WITNESS_SECONDS)
    await victim.kill()
    for pair in pairs:
        network.reset(pair)
    network.heal(pairs)
    if last not in witness.marks:
        return False
    if deaf := await _missed_by(witness.say(marked=True), witness, others, SURVIVOR_SECONDS):
        raise RunError(f"since {victim.name} crashed, nothing of {witness.name} is delivered at {', '.join(deaf)}")
    return True


async def _missed_by(line: str, sender: Member, receivers: Sequence[Member], seconds: float) -> list[str]:
    """The receivers that do not print `line` in time, although their process and the sender's went on."""
    runs = {member: member.runs for member in (sender, *receivers) if member.opened}
    deadline = time.monotonic() + seconds
    while True:
        alive = [member for member, run_number in runs.items() if member.runs == run_number and member.status is None]
        missing = [each.name for each in alive if line not in each.marks] if line and sender in alive else []
        if not missing or time.monotonic() > deadline:
            return missing
        await asyncio.sleep(POLL_SECONDS)
