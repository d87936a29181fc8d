"""This module says what it means that a peer is *heard*. No other part of the host reads the time of a peer's bytes.

There are three sources: the peer's own link, the member that relays the peer, and the collector. A link has two times:

* `Connection.spoke` is when bytes last came.
* `Connection.heard` is also renewed by an excuse: this member has paused its reading, or the link rests and the
  collector vouches for the peer.

For example, tokyo hangs at 0 s while its link to paris rests. The collector last heard tokyo at 0 s, and keeps listing
it for a few seconds, which excuses the link. So `is_heard` stays true for a while, and paris parks nobody needlessly.
But `silence_s` counts from 0 s, because it ignores those excuses. So the vote against tokyo is not late.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from causalcast.runtime.limits import ABSENT_S, ANSWER_LEAST_S

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from causalcast.model import ProcessId
    from causalcast.runtime.links.dynamic_mesh import DynamicMesh


class LastHeard:
    """The loop times at which each peer was last heard, and the questions about them. Each costs O(1) for a peer."""

    def __init__(self, mesh: DynamicMesh) -> None:
        self._mesh = mesh
        self._now = asyncio.get_running_loop().time
        self._by_relay: dict[ProcessId, float] = {}
        """For each peer that is relayed, when a supplier last heard it."""
        self._by_collector: dict[ProcessId, float] = {}
        """For each peer whose link rests or has just been woken, when a collector last heard it."""

    # ------------------------------------------------------------------ by any way

    def silence_s(self, name: ProcessId) -> float:
        """Return for how long neither this member, nor a relay, nor the collector has heard `name`."""
        return self.survey((name,))[0][name]

    def survey(self, names: Iterable[ProcessId]) -> tuple[dict[ProcessId, float], set[ProcessId]]:
        """Return the `silence_s` of each of `names`, and those for which `is_heard` is false."""
        now = self._now()
        silence = {}
        unheard = set()
        for name in names:
            connection = self._mesh.connection(name)
            if connection is None:
                heard = self._mesh.heard(name)
                unheard.add(name)
            else:
                heard = connection.heard
                if now - heard >= ABSENT_S:
                    unheard.add(name)
                # The excuses for the rest of a link come from the collector, whose own time is the more exact one.
                if name in self._by_collector and connection.reading:
                    heard = connection.spoke
            silence[name] = now - max(heard, self._by_relay.get(name, 0.0), self._by_collector.get(name, 0.0))
        return silence, unheard

    # ------------------------------------------------------------------ by the peer's own link

    def was_ever_heard(self, name: ProcessId) -> bool:
        """Return whether the link to `name` has brought anything since this process started."""
        return bool(self._mesh.heard(name))

    def quiet_s(self, name: ProcessId) -> float:
        """Return for how long the link to `name` has brought nothing, and has had no excuse for that."""
        return self._now() - self._mesh.heard(name)

    def is_heard(self, name: ProcessId) -> bool:
        """Return whether the link to `name` is up, and has not missed its heartbeats."""
        return self._mesh.is_connected(name) and self.quiet_s(name) < ABSENT_S

    def has_missed_heartbeats(self, name: ProcessId) -> bool:
        """Return whether the link to `name` has been quiet for more than `ABSENT_S`, whether or not it is up."""
        return self.quiet_s(name) > ABSENT_S

    def has_returned_since(self, name: ProcessId, loop_time: float) -> bool:
        """Return whether `name` is heard, and bytes have come from it after `loop_time`."""
        connection = self._mesh.connection(name)
        return connection is not None and connection.spoke > loop_time and self.is_heard(name)

    # ------------------------------------------------------------------ what this member tells others

    def for_relay(self, names: Iterable[ProcessId]) -> dict[ProcessId, float]:
        """Return those of `names` that this member reaches, each with its `quiet_s`."""
        return {name: self.quiet_s(name) for name in names if self.is_heard(name)}

    def for_subscribers(self, names: Iterable[ProcessId]) -> dict[ProcessId, float]:
        """Return what `for_relay` does, for a collector. It allows for a heartbeat that is a little late."""
        now = self._now()
        quiet_s = {name: now - connection.heard for name in names if (connection := self._mesh.connection(name))}
        return {name: seconds for name, seconds in quiet_s.items() if seconds < ABSENT_S + ANSWER_LEAST_S}

    # ------------------------------------------------------------------ what others tell this member

    def was_relayed(self, name: ProcessId) -> bool:
        """Return whether the present relay of `name` has heard it."""
        return name in self._by_relay

    def note_relayed(self, name: ProcessId, quiet_s: float) -> None:
        """Note that a supplier heard `name` `quiet_s` ago."""
        self._by_relay[name] = max(self._by_relay.get(name, 0.0), self._now() - max(quiet_s, 0.0))

    def forget_relayed(self, name: ProcessId) -> None:
        """Forget what suppliers have said of `name`, whose relay has ended."""
        self._by_relay.pop(name, None)

    def note_collected(self, quiet_s: Mapping[ProcessId, float], names: Iterable[ProcessId]) -> None:
        """Note that the collector heard each of `names` its `quiet_s` ago."""
        now = self._now()
        for name in names:
            seconds = quiet_s[name]
            self._by_collector[name] = now - seconds if seconds > 0 else now

    def forget_collected(self, *, resting: Collection[ProcessId]) -> None:
        """Forget what collectors have said of the peers that are not `resting`, and whose links know better by now."""
        for name in self._by_collector.keys() - resting:
            connection = self._mesh.connection(name)
            if connection is None or connection.spoke >= self._by_collector[name]:
                del self._by_collector[name]
