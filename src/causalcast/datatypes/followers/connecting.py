"""This module finds the member that serves a follower.

A search asks the addresses in random order, and takes the first member that is current and has the missing records.
Failing that, it takes the best that it has seen: a current member before one that is partitioned, and records before a
copy. So a member that has just restarted, and has no records, gives no copy while another member has them.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, NamedTuple, Protocol

from causalcast.datatypes.documents.follower_document import FollowerDocument
from causalcast.datatypes.documents.stream import OFFER, Follow, StreamOffer
from causalcast.runtime.links.clients import FOLLOWERS, ClientDialler, ClientLink, message_frame
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import REFUSED, LinkError

DIAL_S: Final = 3.0
"""How long a member may take to accept a connection and prove itself."""
OFFER_S: Final = 5.0
"""How long it may then take for its offer."""


class CopyOwner(Protocol):
    """What a search reads of the follower's host."""

    group_id: str

    @property
    def copy(self) -> FollowerDocument | None:
        """The document, once there is one."""


class Candidate(NamedTuple):
    """One of the addresses to which a `given` address resolves."""

    given: Address
    address: Address


class Choice(NamedTuple):
    """A member's offer, and the link on which it waits for an `Accept`."""

    candidate: Candidate
    link: ClientLink
    offer: StreamOffer
    needs_copy: bool
    loses_nothing: bool = False
    """Whether the member has every write of the follower's copy."""


class MemberSearch:
    """The addresses of one follower, and what each has last said."""

    def __init__(self, addresses: Sequence[Address], dialler: ClientDialler, host: CopyOwner) -> None:
        self._addresses = addresses
        self._dialler = dialler
        self._host = host
        self._reasons: dict[Address, LinkError] = {}
        """For each given address, why it did not serve at the last attempt."""
        self._other_groups: dict[Address, str] = {}
        """The given addresses at which the present search has met only another group."""
        self._first: Candidate | None = None
        self._last: Candidate | None = None

    @property
    def problem(self) -> str:
        """Why the addresses did not serve."""
        return "; ".join(f"{address}: {error}" for address, error in self._reasons.items())

    @property
    def is_refused_everywhere(self) -> bool:
        """Whether every address has refused for a reason that waiting does not mend, such as a wrong secret."""
        return all(each in self._reasons and self._reasons[each].code == REFUSED for each in self._addresses)

    async def run(self, serve: Callable[[Choice], Awaitable[None]]) -> bool:
        """Search once, and await `serve` with the member that is found. Returns whether one was found."""
        self._other_groups = {}
        second_best: dict[Candidate, tuple[bool, bool]] = {}
        for candidate in await self._candidates():
            async with self._ask(candidate) as choice:
                if choice is not None:
                    is_copy_avoidable = choice.needs_copy and self._host.copy is not None
                    if choice.offer.is_current and not is_copy_avoidable:
                        return await self._serve(choice, serve)
                    second_best[candidate] = not choice.offer.is_current, choice.needs_copy
        # If every address has one other group, the old group has lost all its writes, as with a new disk.
        groups = {self._other_groups.get(address) for address in self._addresses}
        successor = (groups.pop() or "") if len(groups) == 1 and not second_best else ""
        for candidate in await self._candidates() if successor else sorted(second_best, key=second_best.__getitem__):
            async with self._ask(candidate, successor) as choice:
                if choice is not None:
                    return await self._serve(choice, serve)
        return False

    async def find_current(self) -> bool:
        """Return whether another member than the present one is current. The next search then begins with it."""
        for candidate in await self._candidates():
            if candidate != self._last:
                async with self._ask(candidate) as choice:
                    if choice is not None and choice.offer.is_current:
                        self._first = candidate
                        return True
        return False

    async def _serve(self, choice: Choice, serve: Callable[[Choice], Awaitable[None]]) -> bool:
        self._reasons = {}
        self._first = None
        self._last = choice.candidate
        try:
            await serve(choice)
        except LinkError as error:
            self._reasons[choice.candidate.given] = LinkError(error.reason)
        return True

    async def _candidates(self) -> list[Candidate]:
        """Return all addresses of all names in random order, but the last member's at the end."""
        candidates = []
        for given in self._addresses:
            try:
                hosts = await self._dialler.names.resolve(given)
                candidates += [Candidate(given, Address(host, given.port)) for host in hosts]
            except OSError as error:
                self._reasons[given] = LinkError(f"its name cannot be looked up: {error.strerror or error}")
        random.shuffle(candidates)
        return sorted(candidates, key=lambda each: (each != self._first, each == self._last))

    @asynccontextmanager
    async def _ask(self, candidate: Candidate, successor: str = "") -> AsyncIterator[Choice | None]:
        """Ask for an offer, and keep the connection during the block. The choice is `None` if it cannot serve."""
        async with AsyncExitStack() as connection:
            choice = None
            try:
                async with asyncio.timeout(DIAL_S):
                    link = await connection.enter_async_context(self._dialler.link(candidate.address, FOLLOWERS))
                async with asyncio.timeout(OFFER_S):
                    choice = await self._choice(candidate, link, successor)
            except TimeoutError:
                self._note(candidate, LinkError("it does not answer"))
            except LinkError as error:
                self._note(candidate, error)
            yield choice

    async def _choice(self, candidate: Candidate, link: ClientLink, successor: str) -> Choice:
        """Return a member's offer. Raises `LinkError` if taking it would take the copy back."""
        copy = self._host.copy
        epoch = 0 if copy is None else copy.timeline.epoch
        link.send(message_frame(Follow(None if copy is None else copy.timeline.seen)))
        offer = await link.read(OFFER)
        if copy is None or (offer.group == successor and offer.is_current):
            return Choice(candidate, link, offer, needs_copy=True)
        if offer.group != self._host.group_id:
            if offer.is_current:
                self._other_groups[candidate.given] = offer.group
            raise LinkError(f"{link.peer} is in another group than the copy; list only the members of one", REFUSED)
        self._other_groups[candidate.given] = ""
        if (way := copy.way_to(offer, epoch)) == "none":
            raise LinkError(f"{link.peer} lacks writes that the copy has")
        return Choice(candidate, link, offer, needs_copy=way == "copy", loses_nothing=copy.is_within(offer, epoch))

    def _note(self, candidate: Candidate, error: LinkError) -> None:
        """Keep the reason of a failure. Of a name with several addresses, a refusal says the most."""
        known = self._reasons.get(candidate.given)
        is_vaguer = known is not None and known.code == REFUSED and "cannot be reached" in error.reason
        if not is_vaguer:
            self._reasons[candidate.given] = error
