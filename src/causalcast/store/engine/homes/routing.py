"""This module decides whether a write runs here or at the home of its keys, and drives the protocol of all homes.

A request travels by a call (see `direct`), and the reply in the same message as its effects. The home waits until it
has seen all that the client has, and the client's site has the effects before the client has the reply. Sites need
neither each other's client addresses nor passwords. The home keeps nothing for a blocked client: the client waits at
its own site, which asks when the key has elements there.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from causalcast import Tag, member_name
from causalcast.store.data.operations import EntryVote, Forward, ForwardAnswer, LogId, SiteProbe, Table, Vote
from causalcast.store.engine.homes.patterns import EVERY_KEY
from causalcast.store.engine.homes.placement import Placement, is_staged
from causalcast.store.engine.homes.serving import HomeServing, is_replay
from causalcast.store.engine.homes.staging import Staging, WaitingRequest
from causalcast.store.errors import (
    ElsewhereError,
    ReplyError,
)
from causalcast.waiting import poll_until

if TYPE_CHECKING:
    from causalcast.store.config import Config
    from causalcast.store.data.replication.replica import SiteReplica
    from causalcast.store.engine.client import Client
    from causalcast.store.engine.engine import Engine
    from causalcast.store.engine.group.peers import Peers
    from causalcast.store.engine.group.sites import SiteGroup
    from causalcast.store.engine.homes.asking import HomeAsking
    from causalcast.store.engine.homes.direct import DirectRequests
    from causalcast.store.engine.homes.forwarding import HomeForwarding
    from causalcast.store.engine.homes.pending import PendingRequests
    from causalcast.store.engine.homes.terms import HomeTerms
    from causalcast.store.engine.homes.witnesses import Witnesses
    from causalcast.store.engine.writer import SiteWriter
    from causalcast.store.resp import Arguments, Reply
    from causalcast.store.table import Command

logger = logging.getLogger("causalcast")


class Homes:
    """Routes the writes of one site's clients, and passes messages and time to its `Placement`, `Staging` and
    `HomeServing`.

    All methods that may send, except `called`, are called within a step of the writer.
    """

    def __init__(
        self,
        engine: Engine,
        replica: SiteReplica,
        sites: SiteGroup,
        config: Config,
        name: str,
        peers: Peers,
        writer: SiteWriter,
        witnesses: Witnesses,
        placement: Placement,
        staging: Staging,
        direct: DirectRequests,
        pending: PendingRequests,
        home_serving: HomeServing,
        asking: HomeAsking,
        home_forwarding: HomeForwarding,
    ) -> None:
        self._engine = engine
        self._replica = replica
        self._sites = sites
        self._config = config
        self._name = name
        self._peers = peers
        self._writer = writer
        self._witnesses = witnesses
        self._placement = placement
        self._staging = staging
        self._direct = direct
        self._pending = pending
        self._home_serving = home_serving
        self._asking = asking
        self._home_forwarding = home_forwarding
        self.of = placement.of
        """Returns the home of a key, or `None`."""
        self._due = False
        """A vote or a request for an entry has arrived since the last `advance`."""

    @property
    def patterns(self) -> list[tuple[bytes, str]]:
        """The patterns with their homes; the first that matches decides."""
        return self._placement.patterns

    def _is_here(self, home: str) -> bool:
        """Whether the keys of a home may be written here now: directly, or by the request that is running for that
        home.
        """
        return home == self._home_serving.home or self._placement.is_direct(home)

    def require_here(self, entry: Command, args: Arguments) -> None:
        """Raise `ElsewhereError` if a command of a script writes what belongs to another home."""
        exact_home = self._placement.exact_home
        if exact_home and self._placement.writes_whole_home(entry) and not self._is_here(exact_home):
            raise ElsewhereError(EVERY_KEY, exact_home)
        for key in entry.keys(args):
            if (home := self.of(key)) and not self._is_here(home):
                raise ElsewhereError(key, home)

    def route(self, client: Client, steps: list[tuple[Command, Arguments]], met: str | None = None) -> Reply:
        """Return `None` if a command or transaction is to run here, and else the wait for its home. Raises
        `ReplyError`.

        `met` is the home of a key that a script has tried to write without naming it.
        """
        homes = self._placement.written_homes(steps)
        if met:
            homes.add(met)
        if all(map(self._is_here, homes)):
            return None
        if len(homes) > 1:
            raise ReplyError(f"CROSSHOME the keys have different homes ({', '.join(sorted(homes))}): write them apart")
        home = homes.pop()
        if not client.id:
            raise ReplyError(f"CROSSHOME {self._name} takes {home} for the home: give all the same --home")
        return self._home_forwarding.forward(client, home, steps)

    def summary(self) -> dict[str, int]:
        """Return the counts of homes for INFO."""
        placement = self._placement
        homes = {home for _, home in (placement.table.homes if placement.table else placement.patterns) if home}
        return {
            "homes_here": sum(placement.site_of(home) == self._name and not placement.changing for home in homes),
            "homes_unreachable": sum(not self._asking.reachable(home) for home in homes),
            "homes_settled": int(placement.is_settled),
        }

    def _is_void(self, request: Forward) -> bool:
        """Whether an unanswered request can never run, so that it may be sent again.

        A request runs only in the term that it names. Once an entry of a later term is applied here, so is every entry
        of the request's term that any site will ever apply. If none of them had the answer, the request has had no
        effect.
        """
        if request.term is None:
            return bool(self._placement.in_force) and not is_replay(request)
        version, term = request.term
        if version < self._placement.in_force:
            return True
        return self._placement.terms(LogId(version, request.home)).log.applied.term > term

    # Messages and time

    def hear(self, operation: Forward | ForwardAnswer | Table | Vote, tag: Tag, wall_ms: int) -> None:
        """Take an operation of another site that concerns homes. Call `advance` after those of a batch."""
        self._pending.last_tag = tag
        if isinstance(operation, Forward):
            self._take(operation, tag.origin)
        elif isinstance(operation, ForwardAnswer):
            if operation.to == self._replica.identity:
                self._pending.answered(operation, wall_ms)
        elif isinstance(operation, Table):
            self._placement.take(operation)
        elif not self._is_late(operation):
            self._due = True
            self._placement.enforce()
            if not isinstance(operation, EntryVote):
                self._staging.heard(tag.origin, wall_ms)
            self._placement.terms(operation.log).take(operation, member_name(tag.origin))

    def _is_late(self, vote: Vote) -> bool:
        """Whether a vote is for an entry that is applied already. Of three sites, every second vote is."""
        terms = self._placement.logs.get(vote.log)
        return isinstance(vote, EntryVote) and terms is not None and vote.position <= terms.log.applied

    def _take(self, request: Forward, origin: str) -> None:
        """Serve a request, unless it has come before: it may come both by a call and in a message."""
        is_for_this_site = request.term is not None and request.term[1].site == self._name
        if not is_for_this_site or self._direct.is_new(origin, request):
            self._home_serving.serve(WaitingRequest(request, origin, tried=False))
        self._due |= is_staged(request.home)

    async def called(self, origin: str, request: Forward) -> None:
        """Take a request that has come by a call, once there is room for its answer."""
        await poll_until(self._sites.has_room_to_remove)
        with self._writer.step():
            self._writer.close_batch()  # NOLOOP takes the writes before an answer in its batch for the request's own
            self._engine.pass_backlog(not self._sites.has_room())
            self._take(request, origin)
            self.advance()

    def probed(self, probe: SiteProbe, origin: str) -> None:
        """Take the `--home` and the time of another site from its probe."""
        self._placement.announced[origin] = probe.homes
        if self._placement.table:
            self._staging.heard(origin, probe.sent_ms, afresh=True)

    def update_witnesses(self) -> None:
        """Follow a change of the sites that can be reached."""
        if self._witnesses.awaited or self._placement.votes_in_majority():
            self._witnesses.update()

    @property
    def are_used(self) -> bool:
        """Whether the store has homes, or this site was started with some."""
        return bool(self._placement.table or self._placement.flags)

    def tick(self, elapsed_ms: float) -> None:
        """Do the periodic work: follow `--home`, put a table into force, and suspect absent homes.

        There must be room.
        """
        if not self.are_used:
            return
        placement = self._placement
        placement.follow_flags()
        placement.enforce()
        placement.warn()
        if placement.awaits_horizon and self._replica.timeline.idle:
            self._replica.begin()
        present = self._peers.reachable_names()
        asked = {each.request.home for each in self._pending.by_number.values()}
        for home, terms in placement.current.items():
            unlinked = self._name in terms.sites and terms.log.promised.site not in present
            terms.tick(elapsed_ms, self._config.failover_timeout, waits=home in asked or unlinked)
        self.advance(forced=True)

    def advance(self, *, forced: bool = False) -> None:
        """Vote, apply the entries that are decided, begin the terms that are won, and send the next entries.

        Unless `forced`, it does nothing if nothing has arrived since the last call.
        """
        if not (self._due or forced):
            return
        placement = self._placement
        self._due = False
        for log in sorted(placement.logs):
            terms = placement.logs[log]
            self._decide(terms)
            if terms.may_begin:
                logger.info("%s becomes the home of %s", self._name, placement.shown(log.home))
                self._staging.begin(terms)
                self._decide(terms)
        self._home_serving.propose()
        for request, future in self._pending.by_number.values():
            if not future.done() and self._is_void(request):
                future.set_result(None)

    def _decide(self, terms: HomeTerms) -> None:
        """Send a home's due votes, apply its decided entries, and hand their answers to this site's requests."""
        for entry in terms.decide():
            wall_ms, answers = self._staging.apply(entry, self._home_serving.change_scripts)
            for answer in answers:
                self._pending.answered(answer, wall_ms)
