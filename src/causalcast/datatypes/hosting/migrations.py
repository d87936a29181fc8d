"""This module runs batches that exclude each other: of any two *migrations* in a group, one has seen the other.

A member broadcasts a *claim*, an empty batch, and waits until the claim is stable. It then runs its migration, unless a
claim has arrived meanwhile that *beats* its own: one that has seen it, or a concurrent one of a greater identity. A
member that was beaten pauses for a random time, and claims again.

Of any two claims one beats the other. If the loser has run its migration, it did so before it took the winner's claim.
So that migration reaches the winner before the winner's claim is stable, or is lost with an evicted author.

Nothing is locked and nothing is stored, so a member that is killed blocks nobody once it is back.
A migration costs one round of stability, for which every member has to answer.
Source: ours.

There is no schema. Moving a value is the only common change of a data model that does not merge with itself, and
every other part of such a change is done by reading two names.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.hosting.holder import Holder
from causalcast.model import Tag
from causalcast.runtime import Group
from causalcast.support.waiting import Backoff, poll_until

CLAIM: Final = b"\xc1X"
"""The note of a claim."""
FIRST_PAUSE_S: Final = 0.2
"""The longest pause after the first defeat. It doubles with each further one."""
LONGEST_PAUSE_S: Final = 10.0


class MigrationsHost(Protocol):
    """What migrations need of the `GroupHost`."""

    group: Group
    document: Document
    holder: Holder

    def check_open(self) -> None:
        """Raise if nothing will be sent or applied any more."""

    def send_anchor(self, note: bytes) -> Tag:
        """Broadcast an empty batch."""


@dataclass(eq=False)
class _Claim:
    tag: Tag
    is_beaten: bool = field(default=False, init=False)


class Migrations:
    """One member's part in the protocol. `_claims` has its claims that are not stable yet."""

    def __init__(self, host: MigrationsHost) -> None:
        self._host = host
        self._claims: set[_Claim] = set()

    def hear(self, other: Tag) -> None:
        """Take another member's claim."""
        for claim in self._claims:
            if other.saw(claim.tag.dot) or other.origin > claim.tag.origin:
                claim.is_beaten = True

    async def run[T](self, function: Callable[[], T]) -> T:
        """Run `function` as one batch that no other migration is concurrent with. Raises what a write raises."""
        document = self._host.document
        backoff = Backoff(FIRST_PAUSE_S / 2, LONGEST_PAUSE_S / 2, jitter=1)
        while not await self._win():
            await backoff.pause()
        with document.batch():
            document.mark_migration()
            return function()

    async def _win(self) -> bool:
        """Make one claim, and return whether it holds. It holds only until the caller awaits."""
        host = self._host
        await host.group.wait_for_room()
        claim = _Claim(host.send_anchor(CLAIM))
        self._claims.add(claim)
        try:
            # A beaten claim is waited for too: while a member is away, further claims would only fill the backlog.
            await poll_until(
                lambda: host.holder.stable >= claim.tag.counter and host.group.has_room, check=host.check_open
            )
        finally:
            self._claims.remove(claim)
        return not claim.is_beaten
