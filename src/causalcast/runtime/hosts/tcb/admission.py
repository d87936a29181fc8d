"""This module admits new members: it answers their queries, and streams the state to them.

The member that does so for a joiner is the joiner's contact.

A joiner copies the state before it is a member, so that no message waits for the copy to become stable. It is admitted
at a moment when the application has consumed all that was delivered. In that step its copy also stops following the
changes. That is safe because the copy then has the effects of exactly the messages that the joiner will not be sent. To
reach such a moment under load, the links are not read while the application drains its queue.

A member without a state has nothing to copy, and admits a joiner at once, however busy its application is.

The RPC server calls this module for each request of a joiner, and the host calls it after each input while a joiner
waits.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from itertools import islice
from typing import TYPE_CHECKING

from msgspec.structs import replace

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.runtime.hosts.state import StateTable, TableCopy
from causalcast.runtime.hosts.tcb.transfer import StateTransfer
from causalcast.runtime.journal.inputs import Admitted, JoinerRefused, Suspected
from causalcast.runtime.limits import ADMITTED_AT_ONCE, COPY_S, DRAIN_S, HANDSHAKE_S, RESUME_S, SETTLE_S
from causalcast.runtime.links.rpc import Fetch, PeerAnswer, Question, Rpc
from causalcast.runtime.transport.frames import EARLY, LinkError, PeerClosedError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class Admission:
    """Answers joiners' queries, streams the state to them, and decides when waiting joiners are admitted.

    A transfer is kept from a joiner's first fetch until it `expires`. Its copy is open until the joiner is admitted,
    and is closed in any case when the transfer is dropped.
    """

    def __init__(self, host: TCBHost) -> None:
        self.pausing = False
        """Whether broadcasts are paused, so that the application can update the state that it gives a joiner."""
        self.draining = False
        """Whether reading from members is paused, so that the event queue drains and a joiner can be admitted."""
        self._host = host
        self._mesh = host.mesh
        self._settings = host.settings
        self._table = host.table
        self._forks = host.forks
        self._last_heard = host.reachability.last_heard
        self._taken = 0
        """How many events were consumed while a joiner waited. The joiner sees this as `PeerAnswer.progress`."""
        self._took_at = 0.0
        self._due: asyncio.Handle | None = None
        self._transfers: dict[tuple[ProcessId, int], StateTransfer] = {}
        """The state transfers, by identity and incarnation of their joiner."""

    def took(self) -> None:
        """Record that the application consumes an event while a joiner waits for admission."""
        self._taken += 1
        self._took_at = time.monotonic()

    def consider(self) -> None:
        """Schedule a check of whether waiting joiners can be admitted, after the application's current step."""
        if self._due is None:
            self._due = asyncio.get_running_loop().call_soon(self._consider)

    def tick(self) -> None:
        """Drop the state transfers whose joiners have not reconnected in time."""
        for joiner, transfer in list(self._transfers.items()):
            if time.monotonic() > transfer.expires and not self._host.protocol.waits(joiner[0]):
                self._transfers.pop(joiner).copy.close()

    def stop(self) -> None:
        """Cancel the scheduled check for joiners to admit."""
        if self._due is not None:
            self._due.cancel()

    def _consider(self) -> None:
        """Admit the waiting joiners if the event queue is drained. Otherwise pause reading, so that it drains."""
        host = self._host
        self._due = None
        paused = self.pausing
        self.pausing = False
        if (
            host.protocol.gauges.joiners
            and host.membership.is_member
            and (host.protocol.is_caught_up or self._may_admit_ahead())
        ):
            if self._settings.give_state is None or (paused and not host.busy):
                self._admit()
            elif not host.busy:
                self.pausing = True
                self._due = asyncio.get_running_loop().call_later(SETTLE_S, self._consider)
        # Keep reading the links if the application consumes no events, since it may be waiting for a message from the
        # network.
        draining = bool(host.protocol.gauges.joiners) and (self.pausing or self._is_taking_events())
        if draining != self.draining:
            self.draining = draining
            self._mesh.update_reading()
        if paused:
            host.notify()

    def _may_admit_ahead(self) -> bool:
        """Return whether the next joiners can be admitted before the application has consumed its queued events."""
        links = (self._mesh.links.get(name) for name in islice(self._host.protocol.gauges.joiners, ADMITTED_AT_ONCE))
        return not self._settings.gives and all(link and link.hello for link in links)

    def _is_taking_events(self) -> bool:
        return time.monotonic() - self._took_at < DRAIN_S

    def _admit(self) -> None:
        """Admit the first waiting joiners and freeze their state copies in one step. Refuse any with a stale copy.

        Each admission costs O(members squared), and nothing is read or written during a step. So a step admits at most
        `ADMITTED_AT_ONCE`, or the joiners would consider this member dead. `consider` is called again for the rest.
        """
        host = self._host
        host.flush_application()
        preparing = self._settings.store.preparing is not None and self._settings.store.preparing()
        for name in list(host.protocol.gauges.joiners):
            joiner = (name, self._mesh.book.incarnation(name))
            if (transfer := self._transfers.get(joiner)) is None:
                continue
            if preparing or transfer.copy.outdated:
                self._transfers.pop(joiner).copy.close()
                host.perform(JoinerRefused(name, f"the state that {host.name} gives has changed during the copy"))
        if not host.protocol.gauges.joiners:
            return
        first = list(host.protocol.gauges.joiners)[:ADMITTED_AT_ONCE]
        joiners = [(name, self._mesh.book.incarnation(name)) for name in first]
        try:
            state = self._given_state()
        except Exception as error:
            host.log(logging.ERROR, "cannot give its state to a new member, which is refused", error)
            for name, _ in joiners:
                host.perform(JoinerRefused(name, f"{host.name} cannot give its state: {error}"))
            return
        host.perform(Admitted(with_state=bool(self._settings.gives), most=len(joiners), ahead=self._may_admit_ahead()))
        for joiner in joiners:
            if state is not None:
                # Send the result of the `give_state` callback as an ordinary state transfer, which has one changed row.
                self._transfers[joiner] = StateTransfer(TableCopy(StateTable()), math.inf)
                self._transfers[joiner].copy.changed[""] = state
            if (transfer := self._transfers.get(joiner)) is not None:
                transfer.copy.close()
                transfer.expires = time.monotonic() + COPY_S

    def _given_state(self) -> bytes | None:
        """Return the result of `give_state`, or `None` if the application has no such callback."""
        give_state = self._settings.give_state
        if give_state is None:
            return None
        state = give_state()
        if not isinstance(state, bytes):
            raise TypeError(f"give_state must return bytes, not {type(state).__name__}")
        return state

    # ------------------------------------------------------------------ callers

    async def stream(self, rpc: Rpc, fetch: Fetch) -> None:
        """Send one part of the state to a joiner, from where its last connection broke. Raises `LinkError`."""
        host = self._host
        joiner = (rpc.peer, rpc.hello.incarnation)
        # A restarted member answers RPCs for a moment before its application has loaded the state.
        if self._table.awaits_load and not await host.until(lambda: not self._table.awaits_load, HANDSHAKE_S):
            raise LinkError(f"{host.name} has not loaded its state yet")
        if joiner not in self._transfers and fetch.part == "rows" and host.membership.is_member:
            self._transfers[joiner] = StateTransfer(TableCopy(self._table), 0.0)
        if (transfer := self._transfers.get(joiner)) is None:
            raise LinkError(f"{host.name} holds no state for {rpc.peer}")
        transfer.seek(fetch)
        transfer.carrier = rpc
        transfer.expires = math.inf
        kept_for = 0.0
        try:
            while transfer.carrier is rpc and (rows := transfer.next(rpc.unacknowledged)) is not None:
                await rpc.write(rows)
                await asyncio.sleep(0)
            await rpc.until(lambda: not rpc.unacknowledged)
            kept_for = 0.0 if fetch.part == "rest" else COPY_S
        except LinkError as error:
            has_withdrawn = isinstance(error, PeerClosedError) and error.code != EARLY
            kept_for = 0.0 if has_withdrawn else 2 * RESUME_S
        finally:
            if transfer.carrier is rpc:
                transfer.carrier = None
                transfer.expires = time.monotonic() + kept_for

    def answer(self, rpc: Rpc, question: Question) -> PeerAnswer:
        """Return this process's membership status, and what it knows of the caller.

        Raises `LinkError` to refuse the caller's claim of a name.
        """
        if question.member:
            self._forks.called_by(rpc, question)
        answer = self._answer(rpc, question)
        check = self._settings.contact_check
        return answer if check is None else replace(answer, label=check.label)

    def _answer(self, rpc: Rpc, question: Question) -> PeerAnswer:
        host = self._host
        me = self._mesh.me
        if not question.member and self._settings.store.preparing and self._settings.store.preparing():
            return PeerAnswer(me.name, me.incarnation, "busy", preparing=True)
        if host.membership.is_member:
            return self._answer_as_member(rpc, question)
        has_group = host.membership.lifecycle.identity or host.membership.lifecycle.begun
        return PeerAnswer(
            me.name,
            me.incarnation,
            "busy" if has_group else "seeking",
            send_only=self._settings.send_only,
            # An initial member that is leaving still waits to pass its messages to an initial member that starts late.
            expects=self._expects(question.name) and not host.membership.state_rank,
            state_rank=host.membership.state_rank,
            may_found=host.bootstrap.may_found,
        )

    def _expects(self, name: ProcessId) -> bool:
        """Return whether `name` is an initial member of this group that has not connected yet."""
        protocol = self._host.protocol
        if not protocol.accepts(name):
            return False
        has_appeared = self._mesh.book.incarnation(name) or protocol.delivered(name)
        return not has_appeared and name not in protocol.gone

    def _answer_as_member(self, rpc: Rpc, question: Question) -> PeerAnswer:
        host = self._host
        hello = rpc.hello
        mesh = self._mesh
        protocol = host.protocol
        me = mesh.me
        name = question.name
        # Read the membership first, since a joiner's claim to a name evicts the members that had that name before.
        expects = self._expects(name)
        present = protocol.present()
        # A caller that is already a member gives its full identity, so strip any incarnation suffix to get its name.
        plain = member_name(name) if question.member else name
        same_named = [
            each
            for each in present
            if _holds(each, plain) and mesh.book.incarnation(each) != hello.incarnation and protocol.accepts(each)
        ]
        silences = [self._last_heard.quiet_s(each) for each in same_named if mesh.is_connected(each)]
        if _holds(me.name, plain):
            silences.append(0.0)
        if question.claim:
            self._grant_claim(question, same_named, is_in_use=bool(silences))
        is_other_group = question.member and hello.roster != me.roster
        if not is_other_group:
            mesh.called_by(rpc)
        known = (me.name, *protocol.known, *mesh.gone, *(entry.name for entry in mesh.book.all()))
        is_unknown_member = question.member and rpc.peer not in (me.name, *present)
        known_incarnation = mesh.book.incarnation(rpc.peer)
        is_gone = rpc.peer in mesh.gone or rpc.peer in protocol.gone
        return PeerAnswer(
            me.name,
            me.incarnation,
            "member",
            group_id=me.roster,
            state=self._settings.gives,
            send_only=self._settings.send_only,
            knows=any(_holds(each, name) for each in known),
            expects=expects,
            namesake=min(silences, default=None),
            excluded=is_gone or known_incarnation not in (0, hello.incarnation),
            holder=known_incarnation,
            untaken=len(host.inbox.queue),
            progress=self._taken,
            gone=host.membership.former_members() if question.claim or is_unknown_member else {},
            members=host.membership.members if is_unknown_member else (),
            standing=self._forks.split_brain.standing() if question.member else None,
            silence=host.reachability.total_silence() if question.claim else {},
        )

    def _grant_claim(self, question: Question, same_named: list[ProcessId], *, is_in_use: bool) -> None:
        """Evict the earlier holders of a joiner's name. Raises `LinkError` if one is connected.

        No vote is needed: a name is unique among running members, so an earlier holder will not come back.
        """
        host = self._host
        name = question.name
        if is_in_use:
            raise LinkError(f"the name {name!r} is another member's")
        for each in same_named:
            host.log_news(f"{name} has come back without its state: {each} is evicted")
            host.perform(Suspected(each))


def _holds(identity: ProcessId, name: str) -> bool:
    """Return whether `identity` is `name`, or an identity of a member called `name`."""
    return identity.startswith(name) and name in (identity, member_name(identity))
