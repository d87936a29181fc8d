"""`LagWatch` measures the age of the oldest message that each peer has not acknowledged, and warns of a slow peer.

No message is given a time, so the measurement costs a message nothing. The watch samples the host's queues instead, and
an age counts from the first sample that had the message. So it can be too low by `LAG_IDLE_S`.
"""

import asyncio
import logging
from collections.abc import Callable, Hashable, Iterable, Mapping
from functools import partial
from typing import NamedTuple, Protocol

from causalcast.model import ProcessId
from causalcast.runtime.hosts.peers import DOWN, PeerTable
from causalcast.runtime.limits import LAG_IDLE_S, LAG_MEMORY_S, LAG_WARNING_S, NEXT_BEAT_S, STALL_WARNING_S
from causalcast.runtime.transport.shared_timers import SharedTimers
from causalcast.support.lag import Lag


class Unacknowledged(NamedTuple):
    """The last `length` items of a numbered sequence, which some peers have yet to acknowledge."""

    sequence: Hashable
    """The key that distinguishes this sequence from the host's other sequences, such as a link or a topic."""
    last: int
    length: int
    peers: tuple[ProcessId, ...]


class LagFacts(Protocol):
    """What a `LagWatch` needs to know about the peers. `Liveness` documents each attribute and method."""

    @property
    def peers(self) -> PeerTable: ...

    @property
    def is_held_up(self) -> bool: ...

    def unacknowledged(self, counts: Mapping[type, int]) -> Iterable[Unacknowledged]: ...

    def probe_laggards(self) -> None: ...

    def is_behind_on(self, peer: ProcessId) -> bool: ...

    def is_between_links(self, peer: ProcessId) -> bool: ...


class LagWatch:
    """The ages of one host's unacknowledged messages. A sample costs O(links)."""

    def __init__(
        self,
        facts: LagFacts,
        clock: Callable[[], float],
        end_grant: Callable[[], object],
        log: Callable[[int, str], None],
    ) -> None:
        """`end_grant` ends the open batch of sends or events, so that the message counters are up to date."""
        self._facts = facts
        self._clock = clock
        self._log = log
        self._end_grant = end_grant
        self._counts: Mapping[type, int] | None = None
        self._ledgers: dict[Hashable, Lag] = {}
        """For each sequence with unacknowledged items, the times at which its items were first sampled."""
        self._late: dict[ProcessId, tuple[float, float]] = {}
        """The peers whose last sampled lag exceeded `STALL_WARNING_S`, each with the sample's time and that lag."""
        self._behind_on: dict[ProcessId, float] = {}
        """The peers whose acknowledgements wait behind their unread data, each with when that was last seen."""
        self._slow_since: dict[ProcessId, float] = {}
        self._warned: dict[ProcessId, float] = {}
        """The peers that a warning has named, each with the last time at which it was slow."""
        self._polling: asyncio.TimerHandle | None = None

    def start(self, counts: Mapping[type, int], timers: SharedTimers) -> None:
        """Start sampling. `counts` is the group's live count of events by type."""
        self._counts = counts
        self._polling = timers.call_within(LAG_IDLE_S, partial(self._poll, timers))

    def stop(self) -> None:
        """Stop sampling the peers' lag."""
        self._counts = None
        if self._polling is not None:
            self._polling.cancel()

    def ages(self) -> dict[ProcessId, float | None]:
        """Return the age in seconds of each peer's oldest unacknowledged message, or `None` if that is unknown.

        Peers with nothing to acknowledge are left out. This takes no new sample.
        """
        if self._counts is None:
            return {}
        now = self._clock()
        ages = self._ages_of(self._facts.unacknowledged(self._counts), now) | self._unlinked_ages(now)
        return {peer: None if peer in self._behind_on else seconds for peer, seconds in ages.items()}

    def _ages_of(self, waiting: Iterable[Unacknowledged], now: float) -> dict[ProcessId, float]:
        """Return the age of each peer's oldest unacknowledged item. An item that no sample has seen has the age 0."""
        ages: dict[ProcessId, float] = {}
        for sequence, last, length, peers in waiting:
            ledger = self._ledgers.get(sequence)
            seconds = 0.0
            if ledger is not None and last - length < ledger.last <= last:
                _, seconds = ledger.of(length - (last - ledger.last), int(now * 1000))
            ages |= {peer: max(ages.get(peer, 0.0), seconds) for peer in peers}
        return ages

    def _unlinked_ages(self, now: float) -> dict[ProcessId, float]:
        """Return the lag of lagging peers whose links have ended. It keeps growing, as they acknowledge nothing."""
        return {
            peer: round(seconds + now - then, 3)
            for peer, (then, seconds) in self._late.items()
            if now - then < LAG_MEMORY_S and self._facts.is_between_links(peer)
        }

    def _sample(self, now: float) -> dict[ProcessId, float]:
        """Timestamp newly unacknowledged messages, and return the age of each peer's oldest unacknowledged one."""
        if self._counts is None:
            return {}
        self._end_grant()
        self._facts.probe_laggards()
        now_ms = int(now * 1000)
        waiting = list(self._facts.unacknowledged(self._counts))
        ledgers: dict[Hashable, Lag] = {}
        longest: dict[Hashable, int] = {}
        for sequence, last, length, _ in waiting:
            ledger = ledgers.get(sequence) or self._ledgers.get(sequence)
            # Start a new record of send times if the sequence numbers have decreased, as when a link renumbers its
            # frames.
            if ledger is None or last < ledger.last:
                ledger = Lag(now_ms)
            if last > ledger.last:
                ledger.sent(last, 1, now_ms)
            ledgers[sequence] = ledger
            longest[sequence] = max(longest.get(sequence, 0), length)
        for sequence, ledger in ledgers.items():
            ledger.stable(ledger.last - longest[sequence])
        self._ledgers = ledgers
        ages = self._ages_of(waiting, now)
        unlinked = self._unlinked_ages(now)
        late = {peer: (now, seconds) for peer, seconds in ages.items() if seconds > STALL_WARNING_S}
        self._late = late | {peer: self._late[peer] for peer in unlinked}
        return ages | unlinked

    def _poll(self, timers: SharedTimers) -> None:
        now = self._clock()
        ages = self._sample(now)
        self._polling = timers.call_within(NEXT_BEAT_S if ages else LAG_IDLE_S, partial(self._poll, timers))
        late = [peer for peer, seconds in ages.items() if seconds > STALL_WARNING_S]
        # The evidence that this member is behind in reading a peer's data vanishes with each answered probe, so
        # remember that evidence for `LAG_WARNING_S`.
        self._behind_on = {peer: then for peer, then in self._behind_on.items() if now - then < LAG_WARNING_S}
        self._behind_on |= dict.fromkeys(filter(self._facts.is_behind_on, late), now)
        slow = self._slow_peers(ages)
        self._slow_since = {peer: self._slow_since.get(peer, now) for peer in slow}
        self._warned = {
            peer: now if peer in slow else then for peer, then in self._warned.items() if now - then < 2 * LAG_WARNING_S
        }
        # Warn only of a lasting lag, so that a peer that has just reconnected has time to catch up.
        lasting = (peer for peer, since in self._slow_since.items() if now - since >= STALL_WARNING_S)
        if names := sorted(
            peer for peer in lasting if not (peer in self._warned or self._facts.is_between_links(peer))
        ):
            self._warned |= dict.fromkeys(names, now)
            self._log(
                logging.WARNING,
                f"a message has waited {max(map(ages.__getitem__, names)):,.0f} s for "
                f"{', '.join(names[:3])}{' and others' if names[3:] else ''} to acknowledge it, although no link is "
                "known to be down; send less, or check the bandwidth, the disk and the application there",
            )

    def _slow_peers(self, ages: Mapping[ProcessId, float]) -> set[ProcessId]:
        facts = self._facts
        late = [peer for peer, seconds in ages.items() if seconds > LAG_WARNING_S and peer not in self._behind_on]
        # While this member does not write or read, every peer seems to be slow.
        if not late or facts.is_held_up:
            return set()
        records = facts.peers.records(late, (), ages)
        return {peer for peer in late if records[peer].state not in DOWN}
