"""An evicted member looks for a *donor*, the member whose state it will copy, before it discards its own state.

A member with `apply` takes only a donor of its own group that has all its stable messages and reaches a holder of each
of its topics. An operator can name another donor. If every address answers and none is a member's, the group has lost
its state. Then the former member with the most messages continues alone with what it has, and the others join it. No
empty group is ever bootstrapped here.

While some address does not answer, the member waits until an operator tells it to bootstrap. If its `join` list lacks
its own address, it raises `JoinError` instead.
"""

from __future__ import annotations

import contextlib
import logging
import time
from typing import TYPE_CHECKING

from msgspec.structs import replace

from causalcast.model.roster import member_name
from causalcast.runtime.hosts.tcb.bootstrap import Replies
from causalcast.runtime.hosts.tcb.fork_detector import HistoryComparison
from causalcast.runtime.hosts.tcb.lost import with_unconfirmed
from causalcast.runtime.journal.inputs import Revived
from causalcast.runtime.journal.lifecycle import RejoinState
from causalcast.runtime.limits import ASK_AGAIN_S, JOIN_S, REDIAL_FIRST_S
from causalcast.runtime.links.rpc import PeerAnswer
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import LinkError
from causalcast.support.waiting import Backoff

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class Rejoin:
    """An evicted member's search for a member whose state it can copy, after it has recovered from its journal."""

    def __init__(self, host: TCBHost) -> None:
        self.conflict = ""
        """Why the state of none of the answering members may be copied. It is empty if no member was rejected."""
        self._host = host
        self._mesh = host.mesh
        self._settings = host.settings
        self._bootstrap = host.bootstrap
        self._detector = host.forks
        self._chosen = ""
        """The member from which an operator has told this evicted member to resync, during this search."""

    async def choose(self, name: str) -> None:
        """Resync from the member `name`, even if it lacks data of this member. Raises `NotAMemberError`."""
        self._chosen = (await self._detector.find(name, self._addresses()))[1].identity

    async def prepare(self) -> RejoinState | None:
        """Search for a member whose state to copy, and return what the next incarnation needs to rejoin.

        Returns `None` if this incarnation continues alone instead. Raises `JoinError`.
        """
        lifecycle = self._host.membership.lifecycle
        bootstrap = self._bootstrap
        began = time.monotonic()
        backoff = Backoff(REDIAL_FIRST_S, ASK_AGAIN_S, jitter=0)
        before = set[int]()
        bootstrap.show_wait(f"an answer from {', '.join(map(str, self._addresses()))}")
        while True:
            await self._host.join_list.look_up()
            replies = await bootstrap.ask_all(
                self._addresses(), lifecycle.donor_address and Address(*lifecycle.donor_address)
            )
            answers = {address: reply for address, reply in replies.items() if isinstance(reply, PeerAnswer)}
            members = {address: answer for address, answer in answers.items() if answer.stage == "member"}
            if lifecycle.forced and time.monotonic() - began < JOIN_S:
                members = {address: answer for address, answer in members.items() if self._is_chosen(answer)}
            rejoin_state = await self._take_donor(members)
            if rejoin_state is not None or self._settings.apply is None:
                return rejoin_state or self._rejoin_state(None, None)
            processes = {answer.incarnation for answer in answers.values()}
            # If two consecutive polls of the seeds find identical starting processes, then at some moment none of those
            # processes was a member.
            if bootstrap.forced or (self._has_best_state(replies) and processes == before):
                self._host.perform(Revived())
                self._host.log(
                    logging.WARNING,
                    "no member has the group's state: this member continues with its own state, unchanged",
                )
                self.conflict = ""
                bootstrap.end_wait()
                return None
            before = processes if self._has_best_state(replies) else set()
            if self.conflict:
                bootstrap.wait_for(self.conflict)
            elif not self._has_best_state(replies):
                bootstrap.wait_for_group(replies, patient=self._mesh.me.incarnation in processes)
            await backoff.pause()

    def _contacts(self) -> dict[str, Address]:
        """Return, by name, the addresses that the other members had."""
        addresses = {member_name(name): self._mesh.address_of(name) for name in self._host.protocol.present()}
        return {name: address for name, address in addresses.items() if address is not None}

    def _addresses(self) -> list[Address]:
        donor = self._host.membership.lifecycle.donor_address
        return [
            *dict.fromkeys(
                (*([Address(*donor)] if donor else ()), *self._host.membership.seeds, *self._contacts().values())
            )
        ]

    def _is_chosen(self, answer: PeerAnswer) -> bool:
        """Return whether an operator has chosen the member that gave `answer` as the source of a resync."""
        lifecycle = self._host.membership.lifecycle
        chosen = self._chosen or (lifecycle.donor if lifecycle.forced else "")
        return member_name(answer.identity) == member_name(chosen)

    def _has_best_state(self, replies: Replies) -> bool:
        """Return whether no other process has a more complete state than this evicted member.

        That is known only if every seed has answered, and every former peer has answered at some address.
        """
        answers = [reply for reply in replies.values() if isinstance(reply, PeerAnswer)]
        names = {member_name(answer.identity) for answer in answers}
        unheard = (address for name, address in self._contacts().items() if name not in names)
        has_heard_peers = all(isinstance(replies.get(address), PeerAnswer) for address in unheard)
        if not (has_heard_peers and self._bootstrap.has_heard_seeds(replies)):
            return False
        own_rank = (self._host.membership.state_rank, self._host.name)
        with_group = [answer for answer in answers if answer.stage != "seeking"]
        return all(answer.state_rank and (answer.state_rank, answer.identity) <= own_rank for answer in with_group)

    async def _take_donor(self, members: dict[Address, PeerAnswer]) -> RejoinState | None:
        """Choose which of `members` to copy the state from, and return the data for the rejoin. Else set `conflict`."""
        host = self._host
        settings = self._settings

        def rank(address: Address) -> tuple[bool, bool, bool, int]:
            answer = members[address]
            fits = answer.state == settings.takes or settings.send_only
            return (
                not fits,
                not self._is_chosen(answer),
                answer.identity != host.membership.lifecycle.donor,
                answer.untaken,
            )

        conflict = ""
        for address in sorted(members, key=rank):
            answer = members[address]
            is_other_group = answer.group_id != self._mesh.me.roster
            name = member_name(answer.identity)
            # Ignore a failed query, since the next round repeats it.
            with contextlib.suppress(LinkError):
                comparison = None if is_other_group else await self._detector.compare(address, answer)
                lacks = is_other_group or (
                    comparison is not None and bool(comparison.theirs.lacks or comparison.theirs.undoes)
                )
                is_free = settings.apply is None or self._is_chosen(answer)
                topic = None if lacks or is_free else await host.holding.missing_at(address)
                if is_free or not (lacks or topic):
                    return self._rejoin_state(address, comparison, is_other_group=is_other_group)
                what = "lacks data that was stable at" if lacks else f"reaches no other holder of {topic!r} than"
                conflict = (
                    f"{name} {what} {member_name(host.name)}; resync from {name} to discard that data, or bootstrap "
                    "the group here to keep it"
                )
        if conflict and conflict != self.conflict:
            host.log(logging.ERROR, conflict)
        self.conflict = conflict
        return None

    def _rejoin_state(
        self, donor: Address | None, comparison: HistoryComparison | None, *, is_other_group: bool = False
    ) -> RejoinState:
        """Return the data with which the next incarnation rejoins through `donor`, including discarded messages."""
        host = self._host
        lifecycle = self._host.membership.lifecycle
        rejoin_state = with_unconfirmed(
            lifecycle.rejoin_state, host.protocol, host.name, comparison, outdated=lifecycle.outdated or is_other_group
        )
        given_up = rejoin_state.given_up
        if is_other_group:
            given_up += host.protocol.given_up(None)
        elif comparison is not None and comparison.theirs.lacks:
            given_up += host.protocol.given_up((comparison.other, comparison.theirs))
        where = donor and (donor.host, donor.port)
        return replace(rejoin_state, contacts=tuple(self._contacts().values()), donor=where, given_up=given_up)
