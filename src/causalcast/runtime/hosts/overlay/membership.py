"""The membership of an overlay bootstraps a group or joins one through a contact. Nobody lists all members.

The host calls `enter` once, and reports the protocol's membership events. The sessions report each hello, from which a
bus learns of restarts, see `restarts`. No member is ever evicted: an unreachable member is only missed, and may return.
Until it has joined, the process refuses other joiners, since it would otherwise act as the first member of a new group.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Final, override

from causalcast.model import EvictedError, MembershipChanged, ProcessId
from causalcast.protocols.overlay.membership.partial_view import Overlay
from causalcast.protocols.unattended import evicted_s
from causalcast.runtime.hosts.overlay.restarts import STARTED_NAME_BYTES, STARTS, Outdated
from causalcast.runtime.hosts.overlay.rows import ReplicatedRows, WantRows
from causalcast.runtime.hosts.overlay.session import Session
from causalcast.runtime.hosts.roles.membership import Membership
from causalcast.runtime.limits import JOIN_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.joining import ContactLostError, JoinError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.overlay.host import OverlayHost

_PROGRESS_BYTES: Final = 4096
"""The fewest bytes that a contact must send per `JOIN_S`, or the join times out. Heartbeats alone are far fewer."""


class OverlayMembership(Membership):
    """The membership of one member of an overlay."""

    _host: OverlayHost

    def __init__(self, host: OverlayHost) -> None:
        super().__init__(host)
        self._contacts = host.settings.contacts
        self._contact: ProcessId | None = None
        """The member that this process has asked for admission, while the session with that member lasts."""
        self.is_member = not self._contacts
        """Whether this process has joined or bootstrapped its group, and has not begun to leave."""

    async def enter(self) -> None:
        """Join through a contact, or bootstrap a group. The host listens already. Raises `JoinError`."""
        host = self._host
        sessions = host.mesh
        contact = await host.bootstrap.find() if self._contacts else None
        # Listen for surviving members only at a configured address, since none can know an ephemeral port.
        if (
            not self._contacts
            and host.settings.policy.resolves_split_brain
            and (host.settings.listen.port or host.settings.advertise)
        ):
            self.is_member = False
            contact = await host.bootstrap.await_caller()
        if contact is None:
            self.check_bootstrap()
        self._contact = contact
        self.found_nobody = host.bootstrap.found_nobody
        if contact is not None:
            host.bootstrap.show_step(
                f"{contact} to admit it" if host.replicated_rows is None else f"the state to come from {contact}"
            )
            sessions.enter_deployment(contact)
            sessions.connect(contact)
            await host.detector.call_seeds_before_join()
            if host.replicated_rows is not None:
                await self._fetch_rows(contact, host.replicated_rows)
        sessions.handshake.closed = None
        if contact is None:
            starts = () if host.restarts is None else ((host.name, sessions.me.incarnation, time.monotonic()),)
            sessions.me = replace(sessions.me, roster=secrets.token_hex(16), starts=starts)
            if host.layer is not None:
                host.layer.count_restored()
            self.is_member = True
            if self._contacts:
                host.announce(MembershipChanged(joined=(host.name,)))
        else:
            sessions.adopt_id(contact)
            host.process.join(contact)
        host.after_input()
        if not await self._wait_for_contact(lambda: self.is_member):
            reason = f"it was not admitted within {JOIN_S:g} s; is the contact a member itself?"
            # A bus retries the join by itself after a `ContactLostError`, since it has no operator to do so.
            error = ContactLostError if host.settings.policy.retries_join else JoinError
            raise error(host.bootstrap.failure(reason))
        if not self.is_member:
            raise ContactLostError(host.bootstrap.failure(f"{contact} disconnected"))
        host.bootstrap.show_step("")
        host.detector.start(joined=contact is not None)

    async def _fetch_rows(self, contact: ProcessId, rows: ReplicatedRows) -> None:
        """Fetch the state of `contact`. Raises `ContactLostError` if it disconnects or stalls for `JOIN_S`."""
        host = self._host
        rows.begin_join()
        host.say((contact,), WantRows(rows.archive.digests()))
        await self._wait_for_contact(lambda: rows.is_fetched)
        if self._contact is None or not rows.is_fetched:
            reason = (
                f"{contact} disconnected" if self._contact is None else f"{contact} has sent nothing for {JOIN_S:g} s"
            )
            raise ContactLostError(host.bootstrap.failure(f"{reason} while its state was coming"))

    async def _wait_for_contact(self, is_done: Callable[[], bool]) -> bool:
        """Wait until `is_done()` or the contact is lost. Return false if the contact first stalls for `JOIN_S`.

        Raises `ApplyError` if the contact's rows cannot be merged with the journal's.
        """
        host = self._host
        while (contact := self._contact) is not None and not is_done():
            before = host.mesh.received_bytes(contact)
            has_ended = await host.until(lambda: is_done() or self._contact is None, JOIN_S)
            if host.failure is not None:
                raise host.failure
            if not has_ended and host.mesh.received_bytes(contact) - before < _PROGRESS_BYTES:
                return False
        return True

    def meet(self, peer: ProcessId) -> None:
        """Offer `peer` to the membership protocol as a new neighbour."""
        host = self._host
        host.grants.end()
        if isinstance(host.overlay, Overlay) and not host.is_retired:
            host.overlay.meet(peer)
            host.after_input()

    @override
    def force_bootstrap(self) -> None:
        self._host.bootstrap.force()

    @property
    @override
    def counted(self) -> Collection[ProcessId]:
        host = self._host
        return {*host.mesh.neighbours(), *host.mesh.missing}

    @override
    def known_members(self) -> Iterable[ProcessId]:
        return self._host.mesh.book.living()

    @override
    def evicted_s(self, peer: ProcessId) -> float | None:
        host = self._host
        settings = host.settings
        return evicted_s(
            host.mesh.missing.seconds(peer),
            is_expected_back=settings.knows_peers,
            is_full=host.own_messages.has_overflowed,
            grace_s=settings.grace_period,
        )

    @override
    def address_of(self, peer: ProcessId) -> Address | None:
        return self._host.mesh.book.address(peer)

    def suppress_outdated(self, message: Outdated) -> None:
        """Suppress the messages that `message` says predate this member's restart, or relay it to its addressee."""
        host = self._host
        session = host.mesh.session_with(message.member)
        if message.member == host.name and host.restarts is not None:
            host.restarts.learn(message)
        elif session is not None:
            host.say((message.member,), message)

    def met(self, session: Session, address: Address, greeted_at: float) -> None:
        host = self._host
        sessions = host.mesh
        hello = session.hello
        if host.restarts is None or hello is None:
            return
        host.restarts.met(hello, address)
        if sessions.session_with(session.peer) is not session:
            return
        for outdated in host.restarts.answers(hello, address, greeted_at):
            host.say((session.peer,), outdated)
        if sessions.me.starts and not hello.roster and len(hello.sender.encode()) <= STARTED_NAME_BYTES:
            own, *joiners = (*sessions.me.starts, (hello.sender, hello.incarnation, time.monotonic()))
            sessions.me = replace(sessions.me, starts=(own, *joiners[-STARTS:]))

    def lost(self, session: Session) -> None:
        host = self._host
        if host.restarts is not None and session.hello is not None:
            host.restarts.lost(session.hello)

    def leave(self) -> None:
        """Start the protocol's leave, which tells the neighbours."""
        host = self._host
        self.is_member = False
        host.process.leave()
        host.after_input()

    def note_change(self, event: MembershipChanged) -> None:
        """Take note of a membership event, which may complete this member's join."""
        host = self._host
        self.is_member |= host.name in event.joined
        if self.is_member and host.replicated_rows is not None:
            host.replicated_rows.end_join()

    def forget_contact(self, peer: ProcessId) -> None:
        """Note that the session with `peer` has ended, which ends a join through that member."""
        if peer == self._contact:
            self._contact = None

    @override
    def eviction(self) -> EvictedError:
        raise AssertionError("an overlay does not evict members")
