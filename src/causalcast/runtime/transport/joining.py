"""This module lets a node of a tree join through the first of its contacts that answers."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from causalcast.model import CausalcastError
from causalcast.runtime.limits import JOIN_S, REDIAL_FIRST_S, REDIAL_MOST_S
from causalcast.runtime.transport.frames import OUTDATED, REFUSED, LinkError, PeerClosedError
from causalcast.waiting import Backoff

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from causalcast.model import ProcessId
    from causalcast.runtime.transport.address import Address


class JoinError(CausalcastError, ConnectionError):
    """The group could not be joined. The message names the members that were tried, and why the join failed."""


class ContactLostError(JoinError):
    """The contact went away or refused during the join: another attempt may work."""


class NameUsedError(JoinError):
    """The contact knew an earlier member of this name: a new identity gets in."""


async def join_through(
    name: ProcessId,
    contacts: Sequence[Address],
    introduce: Callable[[Address], Awaitable[ProcessId]],
    begin: Callable[[ProcessId], asyncio.Future[None]],
) -> None:
    """Have the process `name` let in through the first of `contacts` that answers; raises `JoinError`.

    `introduce` finds out who listens at an address, `begin` asks that one, and its future is done once it is granted.
    It is waited for `JOIN_S` seconds. Both raise `LinkError`.
    """
    through = ", ".join(map(str, contacts))
    reasons: dict[Address, LinkError] = {}
    try:
        async with asyncio.timeout(JOIN_S):
            contact = await _first_to_answer(contacts, introduce, reasons)
    except TimeoutError:
        # Nobody refuses, and nobody is there.
        why = next(iter(reasons.values())).reason if reasons else f"nobody answered within {JOIN_S:g} s"
        raise JoinError(f"{name} cannot join the group through {through}: {why}") from None
    except LinkError as error:
        raise JoinError(f"{name} cannot join the group through {through}: {error.reason}") from None
    joined = begin(contact)
    await asyncio.wait((joined,), timeout=JOIN_S)
    if not joined.done():
        raise JoinError(
            f"{name} cannot join the group through {through}: it was not let in within {JOIN_S:g} s; "
            "is the contact a member itself?"
        )
    try:
        joined.result()
    except LinkError as error:
        raise JoinError(f"{name} cannot join the group through {through}: {error.reason}") from None


async def _first_to_answer(
    contacts: Sequence[Address],
    introduce: Callable[[Address], Awaitable[ProcessId]],
    reasons: dict[Address, LinkError],
) -> ProcessId:
    """Return the name of the first contact that answers; raises `LinkError` when all of them refuse."""
    backoff = Backoff(REDIAL_FIRST_S, REDIAL_MOST_S)
    while True:
        for contact in contacts:
            try:
                return await introduce(contact)
            except LinkError as error:
                if error.code == OUTDATED:
                    raise NameUsedError(error.reason) from None
                reasons[contact] = error
        if all(isinstance(error, PeerClosedError) and error.code == REFUSED for error in reasons.values()):
            raise reasons[contacts[0]]
        await backoff.pause()
