"""This module is a site's periodic work.

A tick does a bounded share of each job, so that clients are served between. An idle site leaves most ticks out.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final

from causalcast import (
    Group,
    member_name,
)
from causalcast.store.engine.places.directory import PlaceDirectory, describe
from causalcast.store.server.peers.probes import PROBE_S, Probes
from causalcast.store.server.replication.settling import KEYS_PER_TURN, Settling

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.store.config import Config
    from causalcast.store.data.replication.replica import SiteReplica
    from causalcast.store.engine.client import Client
    from causalcast.store.engine.coordination.announcements import Announcements
    from causalcast.store.engine.coordination.sentinel import Sentinel
    from causalcast.store.engine.cursors import Cursors
    from causalcast.store.engine.databases import Databases
    from causalcast.store.engine.engine import Engine
    from causalcast.store.engine.homes.routing import Homes
    from causalcast.store.engine.keys.eviction import KeyEviction
    from causalcast.store.engine.keys.expiry import Expiry
    from causalcast.store.engine.keys.large_moves import LargeMoves
    from causalcast.store.engine.notifications.pubsub import Outbox
    from causalcast.store.engine.statistics import Statistics
    from causalcast.store.engine.writer import SiteWriter
    from causalcast.store.server.peers.backlog import BacklogPolicy
    from causalcast.store.server.peers.membership import SiteMembership
    from causalcast.store.server.peers.readiness import Readiness
    from causalcast.store.server.recovery.lost_writes import LostWrites
    from causalcast.store.server.replication.replies import ReplyGate
    from causalcast.store.server.replication.unsettled_memory import UnsettledMemory

logger = logging.getLogger("causalcast")

TICK_S: Final = 0.1
"""The pause between two ticks, unless a job has more to do."""
IDLE_TICKS: Final = 5
"""While nothing happens and no job waits for a time, a site makes only one of so many ticks."""


class Upkeep:
    """Calls the parts of a site that have periodic work, in one step of the writer for each tick."""

    def __init__(
        self,
        group: Group,
        engine: Engine,
        replica: SiteReplica,
        config: Config,
        name: str,
        statistics: Statistics,
        cursors: Cursors,
        clients: dict[int, Client],
        places: PlaceDirectory,
        databases: Databases,
        outbox: Outbox,
        writer: SiteWriter,
        eviction: KeyEviction,
        announcements: Announcements,
        large_moves: LargeMoves,
        homes: Homes,
        sentinel: Sentinel,
        expiry: Expiry,
        membership: SiteMembership,
        backlog: BacklogPolicy,
        unsettled: UnsettledMemory,
        replies: ReplyGate,
        probes: Probes,
        readiness: Readiness,
        lost: LostWrites,
    ) -> None:
        self._group = group
        self._engine = engine
        self._replica = replica
        self._config = config
        self._name = name
        self._statistics = statistics
        self._cursors = cursors
        self._clients = clients
        self._places = places
        self._outbox = outbox
        self._writer = writer
        self._eviction = eviction
        self._announcements = announcements
        self._large_moves = large_moves
        self._homes = homes
        self._sentinel = sentinel
        self._expiry = expiry
        self._membership = membership
        self._backlog = backlog
        self._unsettled = unsettled
        self._replies = replies
        self._probes = probes
        self._readiness = readiness
        self._lost = lost
        self._settling = Settling(replica, config, databases)
        self._next_review = 0.0
        self._homes_ticked = 0.0
        self._times_behind = 0
        self._activity: tuple[object, ...] = ()
        """Figures of which one changes with every request, client, batch and link, as they were last seen."""

    async def run(self, ready: Callable[[], None]) -> None:
        """Tick until cancelled. Calls `ready` once, when the site may serve clients."""
        self._homes_ticked = time.monotonic()
        while True:
            with self._writer.step(at_once=True):
                is_busy = self._tick()
            self._writer.close_batch()  # rows change without a batch too
            if self._readiness.tick():
                self._sentinel.begin_serving()
                ready()
            self._statistics.sample(self._engine.used_memory, time.monotonic())
            await self._pause(0 if is_busy else TICK_S)
            for _ in range(IDLE_TICKS - 1):
                if is_busy or not self._is_idle():
                    break
                await self._pause(TICK_S)

    async def _pause(self, seconds: float) -> None:
        """Sleep, and record by how much the event loop is late."""
        ends = time.monotonic() + seconds
        await asyncio.sleep(seconds)
        self._statistics.record_latency("event-loop", time.monotonic() - ends)

    def _is_idle(self) -> bool:
        """Return whether nothing has happened since the last call, and no job depends on the time of the next tick."""
        before = self._activity
        replica = self._replica
        connected = self._membership.connected()
        self._activity = self._statistics.reads, len(self._clients), replica.timeline.clock, connected
        if self._activity != before or not self._group.has_room:
            return False
        is_starting = self._readiness.catch_up is not None or self._readiness.unmet
        has_leftovers = replica.keyspace.unsettled or self._outbox.delayed or self._replies.unsaved()
        has_timed_work = self._homes.are_used or self._expiry.has_due(time.time_ns() // 1_000_000)
        return not (is_starting or has_leftovers or has_timed_work)

    def _tick(self) -> bool:
        """Do a share of each job, and return whether one has more to do at once."""
        self._writer.close_batch()
        is_busy = self._free_memory()
        self._replies.tick()
        others = self._membership.others()
        connected = self._membership.connected()
        self._membership.tick(others)
        self._backlog.record_memory(is_full=bool(others) and self._unsettled.is_full)
        self._backlog.tick(others, self._membership.silent)
        self._send_delayed_messages(others, connected)
        self._announcements.tick(str(self._group.address), others, connected)
        self._sentinel.tick(self._clients, connected)
        self._homes.update_witnesses()
        if self._backlog.has_room_to_remove():
            is_busy |= self._write_past_backlog()
        if self._group.has_room:
            self._probes.tick(connected)
        if time.monotonic() > self._next_review:
            self._review()
        if not is_busy:
            self._eviction.drop_unused()
            self._close_idle_clients()
        return is_busy

    def _free_memory(self) -> bool:
        """Settle keys, measure what is unsettled, and dispose of removed values. Returns whether more is due."""
        is_busy = self._replica.context is None and self._settling.step()
        is_busy = is_busy or self._unsettled.step()
        return self._replica.keyspace.storage.disposal.step() or is_busy

    def _send_delayed_messages(self, others: list[str], connected: list[str]) -> None:
        outbox = self._outbox
        outbox.allowance = self._backlog.message_allowance(others, connected)
        outbox.drop_old()
        while self._group.has_room and outbox.release():
            self._writer.close_batch()

    def _write_past_backlog(self) -> bool:
        """Make the writes that go on while the backlog is full. Returns whether more expired keys are due."""
        replica = self._replica
        self._engine.pass_backlog(not self._group.has_room)
        is_busy = self._expiry.sweep(KEYS_PER_TURN)
        self._large_moves.remove_abandoned()
        # A pause of this process is no silence of the others.
        elapsed = min(time.monotonic() - self._homes_ticked, 2 * TICK_S)
        self._homes_ticked = time.monotonic()
        self._homes.tick(1000 * elapsed)
        # Only the end of an epoch frees unsettled memory, and an epoch needs a batch of each site to end.
        if replica.keyspace.unsettled and replica.timeline.idle:
            replica.begin()
            replica.address(())
        return is_busy

    def _review(self) -> None:
        """Do the work that is due every `PROBE_S`."""
        self._probes.repeat_soon()
        self._next_review = time.monotonic() + PROBE_S
        self._lost.record_given_up(self._group.status().given_up)
        self._warn_if_behind()
        self._cursors.drop_unused()

    def _warn_if_behind(self) -> None:
        """Log a wait for a batch of a place, once it is seen for the second time in a row."""
        awaited = self._group.status().awaited_message
        self._times_behind = self._times_behind + 1 if awaited else 0
        if awaited and self._times_behind == 2:
            sender = member_name(awaited[0])
            logger.warning(
                "%s applies no writes of other sites, since it lacks one of %s to %s: connect it with %s or another "
                "holder, or use CAUSAL EVICT",
                self._name,
                sender,
                " ".join(map(describe, self._places.held_by(awaited[1]))) or "a place",
                sender,
            )

    def _close_idle_clients(self) -> None:
        """Close the clients that have sent nothing for `timeout` seconds, and wait for nothing."""
        if not self._config.timeout:
            return
        since = self._replica.now - 1000 * self._config.timeout
        for client in [each for each in self._clients.values() if each.active < since]:
            is_listening = client.subscribed or client.block or client in self._statistics.monitors
            if not is_listening:
                client.close()
