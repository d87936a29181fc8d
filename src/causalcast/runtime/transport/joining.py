"""This module finds the first contact that lets a node of a tree in, or tells the node to found the tree."""

from __future__ import annotations

import asyncio
from itertools import chain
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
"""Follows the name in the refusal of a node that is joining. Released peers parse it, so never reword it."""
JOINING_PARENT_S: Final = 0.4
"""The longest mean pause before a node asks a joining contact again. In a tree that starts, each level adds one."""


class JoinError(CausalcastError, ConnectionError):
    """The group could not be joined. The message names the members that were tried, and why the join failed."""


class ContactLostError(JoinError):
    """The contact went away or refused during the join: another attempt may work."""


class NameUsedError(JoinError):
    """The contact knew an earlier member of this name: a new identity gets in."""


async def find_contact(
    name: ProcessId,
    contacts: JoinList,
    introduce: Callable[[Address], Awaitable[ProcessId]],
    *,
    is_root: bool,
) -> ProcessId | None:
    """Return the first of `contacts` that accepts the process `name`. Raises `JoinError`, after `JOIN_S` at most.

    It returns `None` if the process is to found the tree: it is the root, it is among its own contacts, and all of them
    have answered that they are in no tree. `introduce` finds out who listens at an address, or raises `LinkError`.
    """
    through = str(contacts)
    reasons: dict[Address, LinkError] = {}
    try:
        async with asyncio.timeout(JOIN_S):
            return await _first_to_answer(contacts, introduce, reasons, name if is_root else "")
    except TimeoutError:
        # A member that says what it waits for tells more than an address at which nobody is.
        waits = (error for error in reasons.values() if error.code == EARLY and NOT_IN_YET not in error.reason)
        why = next(chain(waits, reasons.values())).reason if reasons else f"nobody answered within {JOIN_S:g} s"
        raise JoinError(f"{name} cannot join the group through {through}: {why}") from None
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
    brisk = Backoff(REDIAL_FIRST_S, JOINING_PARENT_S)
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
        await (brisk if outside else backoff).pause()
