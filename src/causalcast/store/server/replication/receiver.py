"""This module applies the batches of other sites, and follows which batches are stable."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from causalcast import (
    Event,
    Group,
    Message,
    Skipped,
    Stable,
    Tag,
    Voided,
)
from causalcast.store.data.operations import (
    Announcement,
    Echo,
    PlaceChange,
    Publish,
    ScriptChange,
    Signal,
    SiteProbe,
)
from causalcast.store.server.peers.catch_up import StartupCatchUp
from causalcast.store.server.peers.probes import Probes
from causalcast.store.server.peers.readiness import Readiness
from causalcast.support.lag import Lag

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine
    from causalcast.store.server.replication.comparisons import Comparisons

logger = logging.getLogger("causalcast")


class BatchReceiver:
    """The batches that reach one site. The group delivers them in causal order, and flushes the open batch first."""

    def __init__(
        self,
        group: Group,
        engine: Engine,
        lag: Lag,
        probes: Probes,
        readiness: Readiness,
        comparisons: Comparisons,
        record: Callable[[Tag, bytes], None],
    ) -> None:
        homes = engine.homes
        places = engine.places
        self._group = group
        self._engine = engine
        self._replica = engine.replica
        self._writer = engine.writer
        self._pubsub = engine.pubsub
        self._announcements = engine.announcements
        self._homes = homes
        self._witnesses = homes.witnesses
        self._moving = places.moving
        self._places = places.directory
        self._lag = lag
        self._probes = probes
        self._readiness = readiness
        self._comparisons = comparisons
        self._record = record
        """The function that shows each message, with its tag, to the parts that follow all writes."""
        self.applied_bytes = 0
        """The size of all batches that have been applied."""
        self.voided = 0
        """How many batches were lost because all sites that had them are gone."""
        self.stable: dict[str, int] = {}
        """By origin, the counter up to which all recipients have its batches. It is kept once there is a place."""
        self._arrived = asyncio.Event()

    def causal_fields(self) -> dict[str, int]:
        """Return the count of lost batches for the section `causal` of INFO."""
        return {"voided_batches": self.voided}

    async def arrival(self) -> None:
        """Wait until the next batch of another site is applied or skipped."""
        await self._arrived.wait()

    def apply(self, message: Message) -> None:
        """Apply a batch, and hand its signals, which are the operations that change no key, to their parts."""
        if self._group.evicted:  # an open batch can never be sent now, and this incarnation's data is dropped
            return
        tag = message.tag
        self.applied_bytes += len(message.payload)
        # Repairs and answers must leave before the next batch can be applied.
        with self._writer.step(at_once=True):
            wall_ms, signals = self._engine.receive(tag, message.payload, everywhere=not message.topic)
            self._record(tag, message.payload)
            if (catch_up := self._readiness.catch_up) is not None:
                self._report_progress(catch_up, tag.origin, wall_ms, signals)
            if self._witnesses.awaited:
                self._witnesses.hear(tag)
            for signal in signals:
                self._dispatch(signal, tag, wall_ms)
            if signals:
                self._homes.advance()
        self._arrived.set()
        self._arrived.clear()

    def _report_progress(self, catch_up: StartupCatchUp, origin: str, wall_ms: int, signals: list[Signal]) -> None:
        remarks = [each for each in signals if isinstance(each, SiteProbe | Echo | bytes)] if signals else ()
        if not remarks:
            catch_up.applied(origin, (self._replica.now - wall_ms) / 1000, time.monotonic())
        for each in remarks:
            if isinstance(each, Echo) and each.to == self._replica.identity:
                catch_up.echoed(origin, each.sent_ms, time.monotonic())

    def _dispatch(self, signal: Signal, tag: Tag, wall_ms: int) -> None:
        """Hand a signal to the part that it concerns. `wall_ms` is the time of the batch by its author's clock."""
        match signal:
            case bytes():
                self._comparisons.hear(tag, signal)
            case PlaceChange():
                self._moving.take(signal, tag.origin)
            case Publish():
                self._pubsub.hear(signal, tag.origin, wall_ms)
            case SiteProbe():
                self._probes.hear_probe(signal, tag.origin)
            case Echo(announcement=Announcement() as announcement):
                self._announcements.hear(tag.origin, announcement)
                if announcement.is_ending:
                    self._homes.update_witnesses()
            case Echo():
                self._probes.hear_echo(signal, tag.origin, wall_ms)
            case ScriptChange():
                pass  # it counts only within an entry
            case _:
                self._homes.hear(signal, tag, wall_ms)

    def observe(self, event: Event) -> None:
        """Take an event of the group about a batch: the batch is stable, or will never come."""
        if isinstance(event, Stable):
            self._replica.stable(event.tag)
            origin = event.tag.origin
            is_own = origin == self._replica.identity
            if is_own:
                self._lag.stable(event.tag.counter)
            # A batch that was lost with its origin becomes stable too, so only an origin that is still here counts.
            if (self._places.active or self.stable) and (is_own or origin in self._group.connected()):
                self.stable[origin] = event.tag.counter
        elif isinstance(event, Skipped | Voided):
            self._replica.skip(event.tag)
            if isinstance(event, Voided):
                self.voided += 1
                logger.warning("a batch of %s is lost: all sites that had it are gone", event.tag.origin)
            self._arrived.set()
            self._arrived.clear()
