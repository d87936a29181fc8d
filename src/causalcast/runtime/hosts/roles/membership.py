"""The membership role knows this member's identity, the other members, and whether this member has left or is evicted.

The host calls it to enter the group, and reports the protocol's membership events to it. `Group` calls it to list and
evict members, and reads `is_evicted` and `left` to end iteration. Once either is true, the inbox gets no further event.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING

from causalcast.model import EvictedError, MembershipChanged, NotAMemberError, ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.registry import refusal, require
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.joining import JoinError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.base import BaseHost


class Membership(ABC):
    """The part of membership that does not depend on the protocol."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self.found_nobody = False
        """Whether this member has bootstrapped its group because no other seed address answered."""
        self.is_evicted = False
        """Whether this member was evicted or has lost a split brain. No further events are queued afterwards."""
        self.left = False
        """Whether this member has left its group. No further events are queued afterwards."""
        self.ending = ""
        """The reason why this member counts as evicted, such as lost state. It is empty for a plain eviction."""

    @property
    def identity(self) -> ProcessId:
        """This member's unique identity, which is the origin in the tags of its messages."""
        return self._host.name

    @property
    def is_leaving(self) -> bool:
        """Whether this member has begun to leave its group, in this run or before a restart."""
        return self.left

    @property
    def must_rejoin(self) -> bool:
        """Whether the journal's member has left or been evicted, so that it must rejoin with a new journal."""
        return False

    @property
    def members(self) -> tuple[ProcessId, ...] | None:
        """The current members, including this member, or `None` if the members are fixed by the settings."""
        return None

    def evict(self, name: ProcessId) -> None:
        """Remove the member with the identity `name`, or else all that have this name. See `Group.evict`."""
        host = self._host
        require(host.stack, "evict", f"evict({name!r})")
        others = [each for each in self.members or () if each != self.identity]
        meant = [name] if name in others else [each for each in others if member_name(each) == name]
        if name == self.identity or (not meant and name == member_name(host.name)):
            raise NotAMemberError(f"{name} cannot evict itself: have it leave")
        if not meant:
            raise NotAMemberError(self._no_such_member(name))
        for identity in meant:
            self._remove(identity)

    def _no_such_member(self, name: ProcessId) -> str:
        """Return the error's text for a `name` that this member cannot evict."""
        return f"{name!r} is not a member; {self._host.name} knows {', '.join(self.members or ())}"

    def _remove(self, identity: ProcessId) -> None:
        """Evict another member. The subclass of each protocol that supports eviction overrides this method."""
        raise refusal(self._host.stack, "evict", f"evict({identity!r})")

    def force_bootstrap(self) -> None:
        """Bootstrap the group without the addresses that do not answer, see `Group.found`."""
        raise RuntimeError(f"{self._host.name} is not waiting for a group: there is nothing to bootstrap")

    @property
    def has_duplicate_name(self) -> bool:
        """Whether another group has recently answered that it has a running member with this member's name."""
        return False

    def first_event(self) -> MembershipChanged | None:
        """Consume and return the event of this member's own join, if that is the next event."""
        host = self._host
        event = host.inbox.queue[0] if host.inbox.queue else None
        if isinstance(event, MembershipChanged) and self.identity in event.joined:
            host.take()
            if host.storage.undone is not None:
                # Keep the join event for redelivery now, since a snapshot may be taken before the member has finished
                # joining.
                host.storage.undone.append(event)
            return event
        return None

    @property
    @abstractmethod
    def counted(self) -> Collection[ProcessId]:
        """The other members that this member knows of, and that have neither left nor been removed."""

    def known_members(self) -> Iterable[ProcessId]:
        """Return the members that may still be running, even if they are not monitored, the most recent first."""
        return self.counted

    @property
    def split_off(self) -> Mapping[ProcessId, Address]:
        """The members of this deployment that recently answered from a second group (split brain), with addresses."""
        return {}

    def evicted_s(self, peer: ProcessId) -> float | None:
        """Return for how many seconds a bus has treated `peer` as evicted, on a protocol that cannot remove it."""
        return None

    @abstractmethod
    def address_of(self, peer: ProcessId) -> Address | None:
        """Return where `peer` listens, if that is known."""

    @property
    def has_reached_nobody(self) -> bool:
        """Whether other members' addresses are configured, but no member has ever been connected."""
        host = self._host
        return bool(host.settings.peers or self.found_nobody) and not host.mesh.has_connected

    @abstractmethod
    def eviction(self) -> EvictedError:
        """Return the error that the application gets once the member `is_evicted`."""

    def check_bootstrap(self) -> None:
        """Raise `JoinError` if this member is a bus that would start a second group beside a member that refuses it.

        A bus member that rejoins after an eviction is exempt, since its subscribers get a gap anyway.
        """
        host = self._host
        is_new_bus = host.settings.policy.skips_unreachable and host.settings.rejoin_hints is None
        if is_new_bus and (mismatch := host.mesh.mismatches.first):
            raise JoinError(
                f"{host.name} cannot join the group: {mismatch}; to change that setting, stop all members first"
            )

    def note_bootstrap(self, *, found_nobody: bool) -> None:
        """Note whether this member bootstraps its group only because no other seed address has answered."""
        self.found_nobody = found_nobody
