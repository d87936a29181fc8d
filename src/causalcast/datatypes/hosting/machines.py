"""This module tells the machine of a member, and waits until a write is at enough members and machines.

The members `web1-0` and `web1-3` are slots of the folder of `web1`, and share its disk. So a member's *machine* is its
name without a final `-NUMBER`. A name needs no message.

Addresses would not do, because containers share a folder under different addresses.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple, override

from causalcast.model import Tag
from causalcast.runtime import Group, member_name


def machine_of(identity: str) -> str:
    """Return the machine of a member: `web1` for `web1-3` and `web1-3+1f0c9a3e`, and `keeper` for `keeper`."""
    name = member_name(identity)
    machine, _, slot = name.rpartition("-")
    return machine if machine and slot.isdecimal() else name


def machines_of(identities: Iterable[str]) -> set[str]:
    """Return the machines of some members."""
    return set(map(machine_of, identities))


def voters_of(identities: Collection[str]) -> dict[str, str]:
    """Return for each member the one vote that it shares: its machine's, or its own if all are on one machine."""
    has_several = len(machines_of(identities)) > 1
    return {identity: machine_of(identity) if has_several else identity for identity in identities}


class Quorum(NamedTuple):
    """How far a write has to spread: to so many members, and into the journals of so many machines."""

    members: int
    machines: int

    @override
    def __str__(self) -> str:
        if not self.machines:
            return f"{self.members} members"
        machines = f"{self.machines} machines"
        return machines if self.members == 1 else f"{self.members} members and {machines}"

    async def wait(self, group: Group, tag: Tag) -> None:
        """Wait until the message of `tag` has spread so far. Raises as `Group.replicated` does."""
        await group.replicated(tag, self.members)
        if self.machines:
            await group.stored(tag, lambda disks: len(machines_of(disks)) >= self.machines)

    def is_reached_among(self, holders: Collection[str], group: Group, tag: Tag) -> bool:
        """Return whether a multicast has spread so far, or as far as its `holders` allow."""
        members = min(self.members, len(holders))
        machines = min(self.machines, len(machines_of(holders)))
        return group.holders(tag) >= members and len(machines_of(group.disks(tag))) >= machines
