"""This module lets a node of a tree join through the first of its contacts that lets it in, or found the tree."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from causalcast.model import CausalcastError
from causalcast.runtime.limits import JOIN_S, REDIAL_FIRST_S, REDIAL_MOST_S
from causalcast.runtime.transport.frames import EARLY, OUTDATED, REFUSED, LinkError, PeerClosedError
from causalcast.waiting import Backoff

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.model import ProcessId
    from causalcast.runtime.transport.address import Address
    from causalcast.runtime.transport.join_list import JoinList

NOT_IN_YET: Final = " is not in the tree yet"
"""Follows the name in the refusal of a node that is joining."""


class JoinError(CausalcastError, ConnectionError):
    """The group could not be joined. The message names the members that were tried, and why the join failed."""


class ContactLostError(JoinError):
    """The contact went away or refused during the join: another attempt may work."""


class NameUsedError(JoinError):
    """The contact knew an earlier member of this name: a new identity gets in."""


async def join_through(
    name: ProcessId,
    contacts: JoinList,
    introduce: Callable[[Address], Awaitable[ProcessId]],
    begin: Callable[[ProcessId], asyncio.Future[None]],
    *,
    is_root: bool,
) -> None:
    """Have the process `name` let in through the first of `contacts` that answers; raises `JoinError`.

    It returns without calling `begin` if the process is to found the tree: it is the root, it is among its own
    contacts, and all of them have answered that they are in no tree.

    `introduce` finds out who listens at an address, `begin` asks that one, and its future is done once it is granted.
    It is waited for `JOIN_S` seconds. Both raise `LinkError`.
    """
    through = str(contacts)
    reasons: dict[Address, LinkError] = {}
    try:
        async with asyncio.timeout(JOIN_S):
            contact = await _first_to_answer(contacts, introduce, reasons, name if is_root else "")
    except TimeoutError:
        # Nobody refuses, and nobody is there.
        why = next(iter(reasons.values())).reason if reasons else f"nobody answered within {JOIN_S:g} s"
        raise JoinError(f"{name} cannot join the group through {through}: {why}") from None
    except LinkError as error:
        raise JoinError(f"{name} cannot join the group through {through}: {error.reason}") from None
    if contact is None:
        return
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
    contacts: JoinList,
    introduce: Callable[[Address], Awaitable[ProcessId]],
    reasons: dict[Address, LinkError],
    founder: ProcessId,
) -> ProcessId | None:
    """Return the name of the first contact that answers, or `None` if `founder` is to found the tree.

    Raises `LinkError` when all contacts refuse.
    """
    backoff = Backoff(REDIAL_FIRST_S, REDIAL_MOST_S)
    outside: dict[Address, ProcessId] = {}
    while True:
        await contacts.look_up(outside)
        addresses = contacts.addresses
        for contact in addresses:
            try:
                return await introduce(contact)
            except LinkError as error:
                if error.code == OUTDATED:
                    raise NameUsedError(error.reason) from None
                reasons[contact] = error
        errors = {address: reasons[address] for address in addresses}
        if all(isinstance(error, PeerClosedError) and error.code == REFUSED for error in errors.values()):
            raise errors[addresses[0]]
        early = {address: error.reason for address, error in errors.items() if error.code == EARLY}
        outside = {address: text.removesuffix(NOT_IN_YET) for address, text in early.items() if NOT_IN_YET in text}
        if founder in outside.values() and contacts.all_have_answered(addresses, outside):
            return None
        await backoff.pause()
