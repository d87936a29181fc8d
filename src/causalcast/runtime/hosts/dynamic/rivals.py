"""A *rival* is a member of another group of the same name. This module keeps track of rivals, and acts on them.

`protocols.two_groups` has the rules. The fork detector asks the questions, and passes their answers on. Release 0.7.0
tells no `GroupStanding`, so a group with such a member neither gives way nor makes another give way through it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from typing import TYPE_CHECKING, Final

from causalcast.protocols.two_groups import GroupStanding, are_related, gives_way
from causalcast.runtime.journal.inputs import Ousted
from causalcast.runtime.limits import ASK_S, DISPUTE_S, SEARCHED_ADDRESSES, SEED_CALL_S, SEED_CALLING_S
from causalcast.runtime.links.rpc import ANSWER, AskRival
from causalcast.runtime.transport.frames import LinkError
from causalcast.runtime.transport.identity import is_replaceable, member_name

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId
    from causalcast.runtime.hosts.dynamic.core import MemberCore
    from causalcast.runtime.links.rpc import PeerAnswer
    from causalcast.runtime.transport.address import Address

_ANOTHER_GROUP: Final = (
    "{} belongs to another group of the same name, and the two are never merged; give all members the same peers or "
    "join list, then resync one group from the other, or restart its members without their journals. "
    "If it is of another deployment, give each deployment its own group name instead"
)


class Rivals:
    """The rivals of one process, and its calls to seeds at which its group has no member. All state here is a cache."""

    def __init__(self, host: MemberCore, *, holds_a_seed: Callable[[], bool], ask_seeds: Callable[[], None]) -> None:
        """`holds_a_seed` tells whether a member that is heard listens at a seed. `ask_seeds` begins to ask some."""
        self._host = host
        self._mesh = host.mesh
        self._holds_a_seed = holds_a_seed
        self._ask_seeds = ask_seeds
        self._join_list = tuple(map(str, host.settings.contacts))
        self.heard: dict[Address, tuple[ProcessId, float]] = {}
        """The rivals by address, each with the time at which it was last heard."""
        self._callers: dict[Address, None] = {}
        """The latest members of related groups that have this process for a seed, or that have beaten a fellow."""
        self._do_fellows_know = False
        """Whether all members were told to ask a rival, by this member or by another."""
        self._calling: asyncio.Task[None] | None = None
        self._calls_end: float | None = None
        """When this member stops calling its seeds. It is `None` while it has no reason to call them."""

    @property
    def conflict(self) -> str:
        """What an operator is told of the rivals; empty if there is none."""
        return _ANOTHER_GROUP.format(min(self.heard.values())[0]) if self.heard else ""

    def standing(self) -> GroupStanding:
        """Return what this member says of its group. That costs O(members)."""
        mesh = self._mesh
        others = self._host.protocol.listened()
        may_give_way = all(map(is_replaceable, (mesh.me.incarnation, *map(mesh.book.incarnation, others))))
        return GroupStanding(mesh.me.roster, may_give_way, 1 + sum(map(mesh.is_connected, others)), self._join_list)

    # ------------------------------------------------------------------ preventing a second group

    def tick(self) -> None:
        """Forget the rivals that have fallen silent, and begin to call the seeds if that is due."""
        now = time.monotonic()
        if self.heard:
            self.heard = {where: each for where, each in self.heard.items() if now - each[1] <= DISPUTE_S}
        if not self._must_call():
            self._calls_end = None
        elif self._calls_end is None:
            self._calls_end = now + SEED_CALLING_S
        if self._is_calling_due() and (self._calling is None or self._calling.done()):
            self._calling = self._mesh.spawn(self._call_seeds())

    def _must_call(self) -> bool:
        """Return whether no seed is in the group. Of those that hear each other, the smallest name calls."""
        host = self._host
        if not self._join_list or any(name < host.name and link.connected for name, link in self._mesh.links.items()):
            return False
        return not self._holds_a_seed()

    def _is_calling_due(self) -> bool:
        return self._host.is_member and self._calls_end is not None and time.monotonic() < self._calls_end

    async def _call_seeds(self) -> None:
        while self._is_calling_due():
            self._ask_seeds()
            await asyncio.sleep(SEED_CALL_S)

    def called_by(self, address: Address, standing: GroupStanding) -> None:
        """Remember a member of another group that has this process for a seed, if the two are related."""
        if standing.group_id != self._mesh.me.roster and are_related(self._join_list, standing):
            self._note_caller(address)

    def _note_caller(self, address: Address) -> None:
        self._callers[address] = None
        if len(self._callers) > SEARCHED_ADDRESSES:
            del self._callers[next(iter(self._callers))]

    def take_callers(self) -> list[Address]:
        """Return the addresses of the related members that have called since the last time."""
        callers = list(self._callers)
        self._callers.clear()
        return callers

    # ------------------------------------------------------------------ ending a second group

    def met(self, name: ProcessId, address: Address | None) -> None:
        """Remember and report that `name` is a rival."""
        if not self.heard:
            self._host.log(logging.ERROR, _ANOTHER_GROUP.format(name))
        if address is not None:
            self.heard[address] = name, time.monotonic()

    def told_of(self, address: Address) -> None:
        """Take note that a fellow gives way to the rival at `address`, and tells all members so."""
        self._do_fellows_know = True
        self._note_caller(address)

    async def answered(self, address: Address, answer: PeerAnswer, *, is_seed: bool) -> None:
        """Act on the answer of a rival: give way if the rule says so. `is_seed`: this member's list has `address`."""
        self.met(answer.identity, address)
        other = answer.standing
        if other is None or not (is_seed or address in self._callers):
            return
        name = member_name(answer.identity)
        has_had_its_name = any(member_name(each.name) == name for each in self._mesh.book.all())
        if not are_related(self._join_list, other, has_had_its_name=has_had_its_name):
            return
        own = self.standing()
        if gives_way(other, own) and self._calls_end is not None:
            self._calls_end = time.monotonic() + SEED_CALLING_S
        # A group with a state would refuse this member, which would then found a group of its own once more.
        if gives_way(own, other) and (not answer.state or self._host.settings.send_only):
            await self._give_way(address, answer.identity)

    async def _give_way(self, address: Address, rival: ProcessId) -> None:
        """End this member, and have its fellows ask the rival too. Otherwise it might join them again."""
        host = self._host
        mesh = self._mesh
        if not self._do_fellows_know:
            self._do_fellows_know = True
            fellows = (mesh.address_of(name) for name in host.protocol.listened() if mesh.is_connected(name))
            await asyncio.gather(*(self._tell(fellow, AskRival(*address)) for fellow in filter(None, fellows)))
        if host.is_member:
            why = f"it has given way to the group of {rival}, since neither it nor a fellow has a journal or a state"
            host.perform(Ousted(why, rival, (address.host, address.port)))

    async def _tell(self, fellow: Address, request: AskRival) -> None:
        # A fellow that misses the request finds the rival later, at a seed.
        with contextlib.suppress(LinkError, TimeoutError):
            async with asyncio.timeout(ASK_S), self._mesh.rpc(fellow, request) as rpc:
                await rpc.read(ANSWER)
