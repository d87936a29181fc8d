"""The periodic work of a site. Each class is a `Job` of `upkeep`, which describes `tick` and `is_idle`."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Final

from causalcast import Group, member_name
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.places.directory import describe
from causalcast.store.server.peers.backlog import BacklogPolicy
from causalcast.store.server.peers.membership import SiteMembership
from causalcast.store.server.peers.probes import IDLE_PROBE_S, PROBE_S, Probes
from causalcast.store.server.recovery.lost_writes import LostWrites
from causalcast.store.server.replication.receiver import BatchReceiver
from causalcast.store.server.replication.replies import ReplyGate
from causalcast.store.server.replication.settling import KEYS_PER_TURN, Settling
from causalcast.store.server.replication.unsettled_memory import UnsettledMemory
from causalcast.store.server.upkeep import TICK_S, Tick

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine
    from causalcast.store.server.replication.comparisons import Comparisons

logger = logging.getLogger("causalcast")

MEASURED_BYTES: Final = 16 * 1024
"""The links are measured after so many bytes of batches. Fewer fill no link, and a probe would double their cost."""
NEARLY_FULL: Final = 0.9
"""Above this share of `maxmemory`, a site keeps no expired key for an absent site."""


class MemoryJob:
    """Settles keys, measures what is unsettled, and disposes of removed values."""

    def __init__(self, core: SiteCore, unsettled: UnsettledMemory) -> None:
        self._replica = core.replica
        self._unsettled = unsettled
        self._settling = Settling(core.replica, core.config, core.databases)

    def tick(self, tick: Tick) -> None:
        is_settling = self._replica.context is None and self._settling.step()
        tick.is_busy |= is_settling or self._unsettled.step()
        tick.is_busy |= self._replica.keyspace.storage.disposal.step()

    def is_idle(self) -> bool:
        return not self._replica.keyspace.unsettled


class RepliesJob:
    """Looks after the replies that wait for the journal."""

    def __init__(self, replies: ReplyGate) -> None:
        self._replies = replies

    def tick(self, _tick: Tick, /) -> None:
        self._replies.tick()

    def is_idle(self) -> bool:
        return not self._replies.unsaved()


class BacklogJob:
    """Follows which sites are away, bounds what is kept for these, and sends the messages that were delayed."""

    def __init__(
        self,
        core: SiteCore,
        group: Group,
        membership: SiteMembership,
        backlog: BacklogPolicy,
        unsettled: UnsettledMemory,
    ) -> None:
        self._writer = core.writer
        self._outbox = core.pubsub.outbox
        self._group = group
        self._membership = membership
        self._backlog = backlog
        self._unsettled = unsettled

    def tick(self, tick: Tick) -> None:
        self._membership.tick(tick.others)
        self._backlog.record_memory(is_full=bool(tick.others) and self._unsettled.is_full)
        self._backlog.tick(tick.others, self._membership.silent)
        outbox = self._outbox
        outbox.allowance = self._backlog.message_allowance(tick.others, tick.connected)
        outbox.drop_old()
        while self._group.has_room and outbox.release():
            self._writer.close_batch()

    def is_idle(self) -> bool:
        return not self._outbox.delayed


class LinksJob:
    """Has the links measured while many bytes come, so that INFO knows at once how stale this site is."""

    def __init__(self, core: SiteCore, receiver: BatchReceiver) -> None:
        self._sites = core.sites
        self._timeline = core.replica.timeline
        self._receiver = receiver
        self._seen: dict[str, int] = {}
        self._measured_at_bytes = 0

    def tick(self, tick: Tick) -> None:
        if self._receiver.applied_bytes - self._measured_at_bytes < MEASURED_BYTES:
            return
        self._measured_at_bytes = self._receiver.applied_bytes
        seen = {site: self._timeline.seen.get(site, 0) for site in tick.connected}
        for site, count in seen.items():
            if count != self._seen.get(site):
                self._sites.link(site)  # asking sends a probe
        self._seen = seen

    def is_idle(self) -> bool:
        return True


class AnnouncementsJob:
    """Tells the other sites, and the clients of Sentinel, what has changed."""

    def __init__(self, engine: Engine, group: Group) -> None:
        self._announcements = engine.announcements
        self._sentinel = engine.sentinel
        self._clients = engine.clients
        self._group = group

    def tick(self, tick: Tick) -> None:
        self._sentinel.tick(self._clients, tick.connected)  # first, so that a pause is in the rank that is announced
        self._announcements.tick(str(self._group.address), tick.others, tick.connected)

    def is_idle(self) -> bool:
        return True


class WritesJob:
    """Makes the writes that go on while the backlog is full: removals, the votes of homes, and the ends of epochs."""

    def __init__(self, engine: Engine, probes: Probes, unsettled: UnsettledMemory) -> None:
        self._engine = engine
        self._probes = probes
        self._unsettled = unsettled
        self._sites = engine.sites
        self._replica = engine.replica
        self._expiry = engine.expiry
        self._large_moves = engine.large_moves
        self._homes = engine.homes
        self._homes_ticked = time.monotonic()

    def tick(self, tick: Tick) -> None:
        self._homes.update_witnesses()
        if not self._sites.has_room_to_remove():
            return
        replica = self._replica
        self._engine.pass_backlog(not self._sites.has_room())
        tick.is_busy |= self._expiry.sweep(KEYS_PER_TURN, is_short_of_memory=self._is_short_of_memory())
        if self._expiry.takes_probe():
            self._probes.repeat_soon()
        self._large_moves.remove_abandoned()
        # A pause of this process is no silence of the others.
        elapsed = min(time.monotonic() - self._homes_ticked, 2 * TICK_S)
        self._homes_ticked = time.monotonic()
        self._homes.tick(1000 * elapsed)
        # Only the end of an epoch frees unsettled memory, and an epoch needs a batch of each site to end.
        if replica.keyspace.unsettled and replica.timeline.idle:
            replica.begin()
            replica.address(())

    def is_idle(self) -> bool:
        return not (self._homes.are_used or self._expiry.has_due(time.time_ns() // 1_000_000))

    def _is_short_of_memory(self) -> bool:
        """Return whether expired keys must go before they cause an eviction, or a refusal of writes."""
        core = self._engine.core
        is_near_maxmemory = 0 < NEARLY_FULL * core.config.maxmemory < core.databases.used_memory
        return is_near_maxmemory or 2 * self._unsettled.bytes > self._unsettled.limit


class ReviewJob:
    """Sends the probes that are due. Every `PROBE_S` it also looks for what was abandoned, or is stuck."""

    def __init__(
        self, engine: Engine, group: Group, probes: Probes, lost: LostWrites, comparisons: Comparisons
    ) -> None:
        self._homes = engine.homes
        self._comparisons = comparisons
        self._cursors = engine.cursors
        self._places = engine.places
        self._group = group
        self._probes = probes
        self._lost = lost
        self._next_review = 0.0
        self._next_idle_probe = 0.0
        self._times_behind = 0

    def tick(self, tick: Tick) -> None:
        if self._group.has_room:
            self._probes.tick(tick.connected)
        if time.monotonic() > self._next_review:
            self._next_review = time.monotonic() + PROBE_S
            self._repeat_probe()
            self._lost.record_given_up(self._group.status().given_up)
            self._warn_if_behind()
            self._cursors.drop_unused()

    def is_idle(self) -> bool:
        return True

    def _repeat_probe(self) -> None:
        """Have a probe sent, but rarely while nothing depends on the clocks: neither a write nor a home."""
        is_idle = self._comparisons.is_resting and not self._homes.are_used
        if not is_idle or time.monotonic() > self._next_idle_probe:
            self._next_idle_probe = time.monotonic() + IDLE_PROBE_S
            self._probes.repeat_soon()

    def _warn_if_behind(self) -> None:
        """Log a wait for a batch of a place, once it is seen for the second time in a row."""
        awaited = self._group.status().awaited_message
        self._times_behind = self._times_behind + 1 if awaited else 0
        if awaited and self._times_behind == 2:
            sender = member_name(awaited[0])
            logger.warning(
                "%s applies no writes of other sites, since it lacks one of %s to %s: connect it with %s or another "
                "holder, or use CAUSAL EVICT",
                self._group.name,
                sender,
                " ".join(map(describe, self._places.directory.held_by(awaited[1]))) or "a place",
                sender,
            )


class TidyingJob:
    """Forgets the use of keys that are gone, and closes idle clients. It waits while an earlier job is busy."""

    def __init__(self, engine: Engine) -> None:
        self._core = engine.core
        self._eviction = engine.eviction

    def tick(self, tick: Tick) -> None:
        if not tick.is_busy:
            self._eviction.drop_unused()
            self._close_idle_clients()

    def is_idle(self) -> bool:
        return True

    def _close_idle_clients(self) -> None:
        """Close the clients that have sent nothing for `timeout` seconds, and wait for nothing."""
        core = self._core
        if not core.config.timeout:
            return
        since = core.replica.now - 1000 * core.config.timeout
        for client in [each for each in core.clients.values() if each.active < since]:
            is_listening = client.subscribed or client.block or client in core.statistics.monitors
            if not (is_listening or client.awaits_reply()):
                client.close()
