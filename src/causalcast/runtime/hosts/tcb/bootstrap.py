"""This module makes a process without a usable journal a member of TCB: it bootstraps a group, or joins one.

The membership role calls `enter` once. The process repeatedly asks every address that it was given. If a member
answers, the process joins there. Otherwise the `peers` bootstrap the group together, or `protocols.bootstrap` chooses
the process of a `join` list that bootstraps it. The list may be one DNS name, see `JoinList`. A member that is not on
the list may call meanwhile, see `split_brain`.

A join has these steps, each of which may fail and leave the group as it was:

* Claim the name at the contact, which evicts earlier holders. Take a new identity if the group has seen the name.
* With `apply`, copy the contact's rows, and then their changes while these become fewer.
* Open a link to the contact, request admission, and wait for it.
* Fetch the rest of the state: what had changed up to the moment of the admission. The welcomes come meanwhile.

The joiner picks the member with the fewest waiting events as its contact. It waits for its admission for as long as
the contact makes progress, and at most 3 s for the welcomes of a majority, so dead members cannot block a join. If
the contact is evicted before any other member has heard of the joiner, the joiner gets `EvictedError`.

If the connection breaks during the transfer of the state, the transfer resumes where it stopped. If the contact has
restarted or stays unreachable, the new member starts over, and raises `JoinError` after four attempts. A contact with a
state consumes its queued events before it takes the snapshot, so a stalled application there delays the join. A
`send_only` member gets no state, and bootstraps a group only if all members are `send_only`.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from causalcast.model import Roster
from causalcast.model.roster import is_name
from causalcast.protocols.bootstrap import Seeker, who_bootstraps
from causalcast.runtime.hosts.settings import RejoinHints
from causalcast.runtime.hosts.tcb.contact_line import ContactLines
from causalcast.runtime.hosts.tcb.transfer import whole_rows
from causalcast.runtime.journal.inputs import AskedToJoin, Assumed, Bootstrapped, JoinedWithoutMajority, SuffixDrawn
from causalcast.runtime.journal.lifecycle import RejoinState
from causalcast.runtime.limits import (
    ASK_AGAIN_S,
    ASK_S,
    BUSY_CONTACT_S,
    JOIN_S,
    REDIAL_FIRST_S,
    RESTART_S,
    RESUME_S,
    SEED_LISTENING_S,
    STATE_CHUNK_BYTES,
    STATE_SAVE_BYTES,
    SUSPECT_S,
)
from causalcast.runtime.links.link import roster_digest
from causalcast.runtime.links.rpc import ANSWER, ROWS, Fetch, PeerAnswer, Question
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.address_book import BookEntry
from causalcast.runtime.transport.frames import EARLY, REFUSED, LinkError, PeerClosedError
from causalcast.runtime.transport.identity import new_identity, new_suffix
from causalcast.runtime.transport.joining import ContactLostError, JoinError, NameTakenError
from causalcast.support.waiting import Backoff

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost

Replies: TypeAlias = dict[Address, PeerAnswer | LinkError]
"""For each address, the answer of the process that listens there, or the error that explains why there is none."""
_REMEMBERED_WAITS: Final = 16
"""How many recent reasons for waiting to remember, so that alternating errors are not logged again."""


class Bootstrap:
    """One attempt to join or bootstrap a group. A new attempt needs a new host, and so a new `Bootstrap`."""

    def __init__(self, host: TCBHost, *, asked_before: bool) -> None:
        self.forced = host.settings.store.bootstraps
        """Whether the operator has said to bootstrap the group without the addresses that do not answer."""
        self._asked_before = asked_before
        """Whether an earlier attempt has requested admission, which a member may have granted and not announced."""
        self.waiting = ""
        """A description of what the joining process is waiting for, shown by `status`."""
        self.may_found = True
        """Whether this process is a candidate to bootstrap the group.

        It is false while another process is known to be chosen, or if this process is not on its own `join` list.
        """
        self._host = host
        self._has_unreachable_caller = False
        """Whether a member has contacted this process as its seed, and has been unreachable from here since."""
        self._mesh = host.mesh
        self.lines = ContactLines(host.mesh)
        self._settings = host.settings
        self._name = host.name
        self._began = time.monotonic()
        self._said: deque[tuple[str, int]] = deque(maxlen=_REMEMBERED_WAITS)
        """The text and log level of the latest reasons for waiting that `wait_for` has logged."""
        self._resumes_at: Address | None = None
        """The contact's address, if the contact can resume a state transfer that has broken."""
        self._copy_began = 0.0
        self._is_copy_current = False
        """Whether the last chunk of state said that too few rows have changed to justify fetching the changes."""
        self._fetches = 0
        """The sequence number of the current request for a part of the state."""
        self._received = 0
        """How many chunks of the state have been received, over all requests."""

    def force(self) -> None:
        """Bootstrap the group without the addresses that do not answer, on an operator's command."""
        self.forced = True

    async def enter(self) -> None:
        """Join or bootstrap the group, and return once this member has the group's state. Raises `JoinError`."""
        self.lines.takes_offers = True
        try:
            await self._found_or_join()
        finally:
            self.lines.close()

    async def _found_or_join(self) -> None:
        host = self._host
        self._began = time.monotonic()
        donor = host.membership.lifecycle.rejoin_state.donor and Address(*host.membership.lifecycle.rejoin_state.donor)
        backoff = Backoff(REDIAL_FIRST_S, ASK_AGAIN_S, jitter=0)
        seekers = set[int]()
        answers: dict[Address, PeerAnswer] = {}
        skips_unreachable = self._settings.policy.skips_unreachable
        least_s = SEED_LISTENING_S if self._settings.listening_s is None else self._settings.listening_s
        winner, former = self._settings.rejoin_hints or RejoinHints()
        self.waiting = f"an answer from {', '.join(map(str, host.membership.seeds))}" if host.membership.seeds else ""
        while True:
            await host.join_list.look_up(answers)
            asked = dict.fromkeys(filter(None, (donor, winner, *host.membership.seeds, *former)))
            replies = await self.ask_all(list(asked), donor or winner)
            listening_s = time.monotonic() - self._began
            answers = {address: reply for address, reply in replies.items() if isinstance(reply, PeerAnswer)}
            members = {address: answer for address, answer in answers.items() if answer.stage == "member"}
            candidates = self._candidates(answers.values())
            listed = any(each.is_me for each in candidates)
            all_are_seeking = all(each.stage == "seeking" for each in answers.values()) and (
                skips_unreachable or self.has_heard_seeds(replies)
            )
            decision = who_bootstraps(candidates, all_have_answered=all_are_seeking)
            self.may_found = decision.claims
            before = seekers
            seekers = {each.incarnation for each in answers.values() if each.stage == "seeking"}
            if donor and donor not in members:
                raise self._error(f"the member at {donor} has gone", ContactLostError)
            if members and self._settings.store.bootstraps:
                names = ", ".join(sorted(answer.identity for answer in members.values()))
                raise JoinError(
                    f"{self._name} was told to bootstrap a new group, but a group runs at {names}: stop that group "
                    "first"
                )
            if replies and not donor and winner not in members and self._is_founder(list(answers.values())):
                self._found(is_expected=bool(members))
                break
            members = members or await self._members_among_callers()
            if members:
                waits_for_restarts = host.waits_for_restarts and host.departure.leaves
                if waits_for_restarts and time.monotonic() - self._began < RESTART_S:
                    # Wait before joining: the running group may be about to shut down and be bootstrapped again, and
                    # this member would then miss the new group's first messages.
                    self.wait_for("the other initial members may be restarting too")
                elif self._is_name_free(members):
                    preferred = donor or winner
                    await self._join({preferred: members[preferred]} if preferred in members else members)
                    break
            elif not replies or (all_are_seeking and listed):
                has_listened = listening_s >= least_s or not (replies or self._may_be_called)
                # If two consecutive polls of the seeds find identical starting processes, then at some moment none of
                # those processes was a member.
                is_founder = decision.bootstraps and (seekers == before or skips_unreachable)
                # A bus bootstraps the group after `JOIN_S` even if another process was chosen to do so, since that
                # process may not be a bus, and may wait forever for an address.
                if has_listened and (not replies or is_founder or (skips_unreachable and listening_s > JOIN_S)):
                    has_missed_some = len(answers) < len(replies) or self._has_unreachable_caller
                    host.membership.note_bootstrap(
                        found_nobody=has_missed_some and seekers <= {self._mesh.me.incarnation}
                    )
                    if host.membership.found_nobody:
                        self._mesh.note_unreached(host.membership.seeds, answers)
                    self._found()
                    break
                self.wait_for(f"no group yet: {decision.founder or self._name} will bootstrap it")
                if seekers != before or not has_listened:
                    backoff.reset()
            else:
                self.wait_for_group(replies, patient=listed or host.join_list.has_missed_own_name)
            await backoff.pause()
        self.end_wait()

    # ------------------------------------------------------------------ finding the group

    @property
    def _may_be_called(self) -> bool:
        """Whether running members may list this process as a seed. They cannot know an ephemeral port."""
        return bool(self._settings.listen.port or self._settings.advertise) and not self.forced

    @property
    def _round_timeout_s(self) -> float:
        """The timeout of one round of queries to all addresses."""
        if self._mesh.listed or self.forced:
            return ASK_S
        return self._settings.policy.discovery_round_s

    async def ask_all(self, addresses: Sequence[Address], wanted: Address | None) -> Replies:
        """Query all `addresses` concurrently. Once a member has answered, wait only for the address `wanted`."""
        tasks = {each: asyncio.create_task(self._answer_of(each)) for each in addresses}
        pending = set(tasks.values())
        began = time.monotonic()
        found = False
        try:
            while pending:
                done, pending = await asyncio.wait(pending, timeout=ASK_AGAIN_S)
                found = found or any(getattr(task.result(), "stage", "") == "member" for task in done)
                is_wanted_pending = wanted and tasks[wanted] in pending
                if (found and not is_wanted_pending) or time.monotonic() - began >= self._round_timeout_s:
                    break
        finally:
            for task in pending:
                task.cancel()
            await asyncio.gather(*pending, return_exceptions=True)
        return {
            address: LinkError(f"{address} does not answer") if task in pending else task.result()
            for address, task in tasks.items()
        }

    async def _members_among_callers(self) -> dict[Address, PeerAnswer]:
        """Return this deployment's members that recently called this process as a seed, and have a usable state."""
        split_brain = self._host.forks.split_brain
        callers = [] if self._settings.store.bootstraps else split_brain.take_callers()
        replies = await self.ask_all(callers, None) if callers else {}
        self._has_unreachable_caller |= any(isinstance(reply, LinkError) for reply in replies.values())
        return {
            address: reply
            for address, reply in replies.items()
            if isinstance(reply, PeerAnswer) and reply.stage == "member"
            if split_brain.is_related(reply) and self._fits(reply)
        }

    def _fits(self, member: PeerAnswer) -> bool:
        """Return whether `member` has the kind of state that this process needs."""
        return member.state == self._settings.takes or self._settings.send_only

    def has_heard_seeds(self, replies: Replies) -> bool:
        """Return whether all seeds have answered: those in `join` or `peers`, or else this member's former peers."""
        answers = {address: reply.incarnation for address, reply in replies.items() if isinstance(reply, PeerAnswer)}
        if self._settings.contacts:
            return self._host.join_list.all_have_answered(replies, answers)
        return all(seed in answers for seed in self._host.membership.seeds)

    async def _answer_of(self, address: Address) -> PeerAnswer | LinkError:
        """Query the process at `address`. Keep the connection only to a member, since it may admit this process."""
        try:
            answer = await self._ask(address)
        except LinkError as error:
            return error
        if answer.stage != "member" or self._host.membership.lifecycle.entered:
            self.lines.hang_up(address)
        return answer

    def _candidates(self, answers: Iterable[PeerAnswer]) -> list[Seeker]:
        """Return the processes that may bootstrap the group. A rejoining bus member counts even if it is not listed."""
        seekers = [*map(self._seeker, answers)]
        if self._settings.rejoin_hints is not None and not any(each.is_me for each in seekers):
            seekers.append(Seeker(self._name, is_me=True, incarnation=self._mesh.me.incarnation))
        return seekers

    def _seeker(self, answer: PeerAnswer) -> Seeker:
        is_me = answer.incarnation == self._mesh.me.incarnation
        return Seeker(
            answer.identity, is_me, answer.may_found, send_only=answer.send_only, incarnation=answer.incarnation
        )

    def _is_founder(self, answers: list[PeerAnswer]) -> bool:
        """Return whether the seeds' `answers` let this process bootstrap the group at once, alone or with `peers`."""
        host = self._host
        if self._mesh.listed and not host.membership.lifecycle.rejoin_state.contacts:
            nobody_objects = all(answer.stage == "seeking" or answer.expects for answer in answers)
            is_expected = any(answer.expects for answer in answers)
            was_member = any(answer.knows and not answer.expects for answer in answers)
            return nobody_objects or (is_expected and not was_member)
        # A former member knows that there was a group, so it bootstraps a new group only if all its peers answer that
        # they are starting too.
        all_new = bool(self._mesh.listed) and len(answers) == len(host.membership.seeds)
        # Ignore this process's own answer, since it answers "busy" even to itself while it prepares the initial state.
        others = [answer for answer in answers if answer.incarnation != self._mesh.me.incarnation]
        return (self.forced or all_new) and all(answer.stage == "seeking" for answer in others)

    def _found(self, *, is_expected: bool = False) -> None:
        """Bootstrap the group. Initial members that list each other all derive one group id from their names."""
        host = self._host
        # Check for the risk of starting a second group only if no running member expects this process, since such a
        # member would accept it.
        if not is_expected:
            host.membership.check_bootstrap()
        founders = [BookEntry(name, *address, 0) for name, address in self._mesh.listed.items()]
        group_id = roster_digest(Roster((self._name, *self._mesh.listed))) if founders else secrets.token_hex(16)
        self._assume(self._name, group_id, founders, {})
        host.perform(Bootstrapped())
        host.log(logging.INFO, "bootstraps the group" + (f" with {', '.join(self._mesh.listed)}" if founders else ""))

    def _assume(self, identity: str, group_id: str, founders: list[BookEntry], gone: dict[str, int]) -> None:
        """Adopt `identity` in a group. If it is the bare name, add a random suffix to keep message ids unique."""
        self._host.perform(Assumed(identity, group_id, founders, gone, self._settings.apply is not None))
        if identity == self._name:
            self._host.perform(SuffixDrawn(new_suffix()))

    def _is_name_free(self, members: dict[Address, PeerAnswer]) -> bool:
        """Return whether no other process with this name is connected. Raises `JoinError` if one stays active."""
        heard = [answer.namesake for answer in members.values() if answer.namesake is not None]
        if not heard:
            return True
        # The connection of a crashed machine looks alive until it has been silent for `SUSPECT_S`.
        if time.monotonic() - self._began > min(SUSPECT_S, JOIN_S) and min(heard) < SUSPECT_S:
            raise self._error(
                f"the name {self._name!r} is another member's, which is running; stop that one, or take another name",
                NameTakenError,
            )
        self.wait_for(f"an earlier {self._name} is still connected")
        return False

    def wait_for_group(self, replies: Replies, *, patient: bool) -> None:
        """Report why no member was found.

        Raises `JoinError` if all addresses refuse, or after `JOIN_S` unless the process is `patient`. A process is
        patient if it is on its own list, since the others of the list may start at any time.
        """
        reasons = []
        for address, reply in replies.items():
            if isinstance(reply, LinkError):
                reasons.append(reply.reason if str(address) in reply.reason else f"{address}: {reply.reason}")
            elif reply.preparing:
                self._began = time.monotonic()
                reasons.append(f"{reply.identity} is preparing its data")
            elif reply.stage == "busy":
                reasons.append(f"{reply.identity} is joining or leaving")
            elif not patient:
                reasons.append(f"{reply.identity} is not a member yet")
        refused = all(isinstance(reply, LinkError) and reply.code == REFUSED for reply in replies.values())
        if refused or (not patient and time.monotonic() - self._began >= JOIN_S):
            if self._host.membership.lifecycle.rejoin_state.contacts or self._host.membership.lifecycle.entered:
                reasons.append("if its former group is gone for good, move its journal away; it may hold the last data")
            raise self._error("; ".join(reasons))
        self.wait_for(f"no group yet: {'; '.join(reasons)}")

    # ------------------------------------------------------------------ joining it

    async def _join(self, members: dict[Address, PeerAnswer]) -> None:
        """Join through one of `members`. Raises `JoinError`: `ContactLostError` if another attempt may work."""
        host = self._host
        address = self._choose(members)
        self.waiting = f"{members[address].identity} to admit it"
        has_predecessor = host.membership.lifecycle.rejoin_state != RejoinState() or self._asked_before
        is_name_used = has_predecessor or any(answer.knows for answer in members.values())
        # Messages are numbered per identity, so an identity that may have sent anything must never be used again.
        identity = new_identity(self._name) if is_name_used else self._name
        if not is_name(identity):
            raise self._error("its name was used before and leaves no room for a suffix of 9 bytes; shorten it")
        try:
            answer = await self._ask(address, claim=True)
            self._resumes_at = address if answer.stage == "member" else None
            self._copy_began = time.monotonic()
            self._assume(identity, answer.group_id, [], answer.gone)
            host.reachability.inherit_silence(answer.silence)
            if self._settings.apply is not None:
                self.wait_for(f"the state is coming from {answer.identity}")
                await self._copy(address)
            contact = await self._persist(address, partial(self.lines.open_link, address, answer))
            if self._mesh.book.incarnation(contact) != answer.incarnation:
                # Another process now has the contact's address. Members that the previous process reported as gone may
                # be running, so restart the join.
                raise LinkError(f"{contact} has taken the place of {answer.identity}")
            host.perform(AskedToJoin(contact, bool(self._settings.takes and answer.state)))
            # The members' welcome messages arrive on the links, so read these although the application consumes no
            # events yet.
            host.inbox.add_waiting(1)
            await self._be_admitted(address)
            if host.membership.lifecycle.takes_state:
                giver = host.protocol.contact
                self.wait_for(f"the state is coming from {giver}")
                there = address if giver == contact else self._mesh.address_of(giver) or address
                await self._fetch(there, "rest")
            await self._be_welcomed()
            host.inbox.add_waiting(-1)
        except LinkError as error:
            raise self._error(error.reason, ContactLostError) from None
        host.log(logging.INFO, f"has joined through {contact}")

    async def _ask(self, address: Address, *, claim: bool = False) -> PeerAnswer:
        rpc = await self.lines.request(address, Question(self._name, claim=claim))
        answer = await rpc.read(ANSWER)
        if self._settings.contact_check is not None:
            self._settings.contact_check.check(address, answer)
        return answer

    async def _persist[T](self, address: Address, step: Callable[[], Awaitable[T]]) -> T:
        """Run a step of the join, and retry it whenever its connection breaks. Raises `LinkError`.

        The retries stop when no chunk has arrived for as long as the transfer has taken, since starting over is then no
        slower.
        """
        received = -1
        limit = 0.0
        backoff = Backoff(REDIAL_FIRST_S, ASK_AGAIN_S, jitter=0)
        while True:
            try:
                return await step()
            except LinkError as error:
                now = time.monotonic()
                refused = error.code == REFUSED or (isinstance(error, PeerClosedError) and error.code != EARLY)
                is_stalled = received == self._received and now > limit
                if refused or address != self._resumes_at or is_stalled:
                    raise
                if received != self._received:
                    received = self._received
                    backoff.reset()
                    limit = now + min(max(now - self._copy_began, ASK_S), RESUME_S)
                    self._host.log(logging.WARNING, f"will resume its join where it was interrupted: {error.reason}")
            await backoff.pause()

    def _choose(self, members: dict[Address, PeerAnswer]) -> Address:
        """Return the address to join through: the member with a compatible state and the fewest unconsumed events."""
        # Refuse to choose between two groups, unless they are buses, which resolve a split brain by themselves.
        if len({answer.group_id for answer in members.values()}) > 1 and not self._settings.policy.resolves_split_brain:
            names = ", ".join(f"{answer.identity} of {answer.group_id[:8]}" for answer in members.values())
            raise self._error(f"there are two groups of this name ({names}); stop one and remove its journals")
        settings = self._settings
        fitting = [each for each, answer in members.items() if self._fits(answer)]
        if fitting:
            return min(fitting, key=lambda each: members[each].untaken)
        answer = max(members.values(), key=lambda answer: answer.state)
        if answer.state:
            raise self._error(f"{answer.identity} hands a state to joiners; open this member with {answer.state}=")
        full = [each for each, answer in members.items() if not answer.send_only]
        if full and settings.apply is None:
            self._host.log(logging.WARNING, f"{members[full[0]].identity} has no give_state: take_state is not called")
            return full[0]
        raise self._error(f"{answer.identity} has no state to give to {settings.takes}=; open all members alike")

    async def _be_admitted(self, address: Address) -> None:
        """Wait to be admitted, for as long as the contact makes progress.

        Raises `JoinError`, or `LinkError` if the contact is gone.
        """
        host = self._host
        progress = (0, 0)
        moved = time.monotonic()
        contact = host.protocol.contact
        pause = ASK_AGAIN_S
        while not await host.until(lambda: self._is_admitted() or self._has_failed(), pause):
            asked_at = time.monotonic()
            try:
                answer = await self._persist(address, partial(self._ask, address))
            except LinkError as error:
                # The failed query only checks the join's progress. A busy contact may fail to answer it, and still
                # admit this process.
                is_contact_busy = self._mesh.is_connected(contact) and error.code != REFUSED
                if self._is_admitted() or (is_contact_busy and time.monotonic() - moved < BUSY_CONTACT_S):
                    pause = ASK_S
                    continue
                raise
            # Query a slow contact less often, since all processes that join through it query it too.
            pause = min(max(ASK_AGAIN_S, time.monotonic() - asked_at), ASK_S)
            if answer.incarnation != self._mesh.book.incarnation(contact):
                raise LinkError(f"{contact} was started again without its state")
            self.wait_for(f"the application of {answer.identity} has to consume its events first")
            now = (answer.progress, sum(link.progress + link.partial_bytes for link in self._mesh.links.values()))
            if progress != now:
                progress = now
                moved = time.monotonic()
            elif time.monotonic() - moved > JOIN_S:
                raise self._error(
                    f"the application of {answer.identity} has consumed none of its {answer.untaken:,} events for "
                    f"{JOIN_S:g} s; join through another member"
                )
        self._raise_if_failed()

    async def _be_welcomed(self) -> None:
        """Wait until a majority has welcomed this joiner, or go on after `welcome_s`.

        Raises `JoinError`, or `LinkError` if the group does not admit this process.
        """
        host = self._host
        welcome_s = self._settings.policy.welcome_s
        while not await host.until(lambda: host.protocol.is_member or self._has_failed(), ASK_AGAIN_S):
            self.wait_for(f"no welcome yet from {', '.join(sorted(host.protocol.awaited))}")
            if not await host.until(lambda: not host.protocol.awaits_welcomes, welcome_s):
                host.perform(JoinedWithoutMajority())
        self._raise_if_failed()

    def _is_admitted(self) -> bool:
        return self._host.protocol.is_member or self._host.protocol.awaits_welcomes

    def _has_failed(self) -> bool:
        return self._host.membership.is_evicted or bool(self._host.membership.violation)

    def _raise_if_failed(self) -> None:
        host = self._host
        if host.membership.violation:
            raise self._error(host.membership.violation)
        if host.membership.is_evicted:
            raise LinkError(host.protocol.refusal or "the group does not admit it: its contact has left or failed")

    async def _copy(self, address: Address) -> None:
        """Fetch the state's rows, and then their changes for as long as each round at least halves them."""
        mesh = self._mesh
        # Do not make output wait for disk syncs. The joiner has acknowledged no message yet, and heartbeats that wait
        # for a slow disk would end the transfer.
        barrier = mesh.barrier
        mesh.barrier = None
        try:
            size = await self._fetch(address, "rows")
            while size > STATE_CHUNK_BYTES and not self._is_copy_current:
                before = size
                size = await self._fetch(address, "changes")
                if 2 * size > before:
                    break
        finally:
            mesh.barrier = barrier

    async def _fetch(self, address: Address, part: Literal["rows", "changes", "rest"]) -> int:
        """Fetch one part of the contact's state, save it to disk, and return its size in bytes."""
        pieces: list[bytes] = []
        size = 0
        saved = 0
        first = self._received
        self._fetches += 1

        async def go_on() -> None:
            nonlocal size, saved
            last = False
            rpc = await self.lines.request(address, Fetch(part, self._fetches, self._received - first))
            try:
                while not last:
                    reply = await rpc.read(ROWS)
                    self._received += 1
                    self._mesh.update_reading()
                    last = reply.last
                    self._is_copy_current = reply.is_current
                    size += sum(len(key) + len(piece or b"") for key, piece, _ in reply.parts)
                    self._take(whole_rows(reply, pieces))
                    if size - saved >= STATE_SAVE_BYTES or last:
                        saved = size
                        await self._host.snapshots.save()
                    await asyncio.sleep(0)
            finally:
                if not last:
                    self.lines.hang_up(address)

        await self._persist(address, go_on)
        return size

    def _take(self, rows: list[tuple[str, bytes | None]]) -> None:
        """Load rows received from the contact, or pass their single value to the application's `take_state`."""
        host = self._host
        if self._settings.take_state is None:
            host.snapshots.load_rows(rows)
        elif rows:
            try:
                self._settings.take_state(rows[0][1] or b"")
            except Exception as error:
                raise self._error(f"it cannot load the state that it was given: {error}") from error

    def wait_for(self, what: str) -> None:
        """Show the reason `what` for waiting in the status, and log it unless it was logged recently.

        After `JOIN_S` it is logged as a warning.
        """
        self.waiting = what
        level = logging.WARNING if time.monotonic() - self._began > JOIN_S else logging.INFO
        if (what, level) not in self._said:
            self._said.append((what, level))
            self._host.log(level, f"waits to join: {what}")

    def show_wait(self, what: str) -> None:
        """Show in the status that the start waits for `what`, without a line in the log."""
        self.waiting = what

    def end_wait(self) -> None:
        """Show in the status that nothing is waited for any more."""
        self.waiting = ""

    def _error(self, reason: str, kind: type[JoinError] = JoinError) -> JoinError:
        through = ", ".join(map(str, self._settings.contacts or self._host.membership.seeds))
        return kind(f"{self._name} cannot join the group through {through}: {reason}")
