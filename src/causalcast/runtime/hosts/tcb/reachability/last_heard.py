"""This module tracks when each peer was last *heard*. No other component of the host reads these times directly.

There are three sources: the peer's own link, the member that relays the peer, and the collector. A link has two times:

* `Connection.spoke` is when bytes last came.
* `Connection.heard` is also renewed while silence is expected: this member has paused its reading, or the link's
  heartbeats are suspended and the collector vouches for the peer.

For example, tokyo hangs at 0 s while the heartbeats of its link to paris are suspended. The collector last heard tokyo
at 0 s, and keeps listing it for a few seconds, which renews `heard`. So `is_heard` stays true for a while, and paris
parks nobody needlessly. But `silence_s` counts from 0 s, because it ignores these renewals. So the vote against tokyo
is not late.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping

from causalcast.model import ProcessId
from causalcast.runtime.limits import ABSENT_S, ANSWER_LEAST_S
from causalcast.runtime.links.dynamic_mesh import DynamicMesh


class LastHeard:
    """The loop times at which each peer was last heard, directly or by others. Each query costs O(1) for a peer."""

    def __init__(self, mesh: DynamicMesh) -> None:
        self._mesh = mesh
        self._now = asyncio.get_running_loop().time
        self._by_relay: dict[ProcessId, float] = {}
        """For each peer whose messages are relayed, when a relaying member last heard from it."""
        self._by_collector: dict[ProcessId, float] = {}
        """For each peer whose heartbeats are or were just suspended, when the member relaying them last heard it."""

    # ------------------------------------------------------------------ by any way

    def silence_s(self, name: ProcessId) -> float:
        """Return the seconds since `name` was last heard, directly or by a member that relays for it."""
        return self.survey((name,))[0][name]

    def survey(self, names: Iterable[ProcessId]) -> tuple[dict[ProcessId, float], set[ProcessId]]:
        """Return the seconds of silence of each of `names`, and the names whose own link is down or overdue."""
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
                # Relayed heartbeats also renew `heard`, but only approximately. Use the time of the link's last bytes
                # instead, since `_by_collector` has the more exact time of the relayed heartbeats.
                if name in self._by_collector and connection.reading:
                    heard = connection.spoke
            silence[name] = now - max(heard, self._by_relay.get(name, 0.0), self._by_collector.get(name, 0.0))
        return silence, unheard

    # ------------------------------------------------------------------ by the peer's own link

    def was_ever_heard(self, name: ProcessId) -> bool:
        """Return whether the link to `name` has received any bytes since this process started."""
        return bool(self._mesh.heard(name))

    def quiet_s(self, name: ProcessId) -> float:
        """Return the seconds of silence on the link to `name`, not counting times in which silence was expected."""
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
        """Return the `names` that this member reaches directly, each with its seconds of silence."""
        return {name: self.quiet_s(name) for name in names if self.is_heard(name)}

    def for_subscribers(self, names: Iterable[ProcessId]) -> dict[ProcessId, float]:
        """Return the reachable `names` and their seconds of silence, allowing for a slightly late heartbeat."""
        now = self._now()
        quiet_s = {name: now - connection.heard for name in names if (connection := self._mesh.connection(name))}
        return {name: seconds for name, seconds in quiet_s.items() if seconds < ABSENT_S + ANSWER_LEAST_S}

    # ------------------------------------------------------------------ what others tell this member

    def was_relayed(self, name: ProcessId) -> bool:
        """Return whether the member that currently relays `name` has heard from it."""
        return name in self._by_relay

    def note_relayed(self, name: ProcessId, quiet_s: float) -> None:
        """Record that a relaying member last heard from `name` `quiet_s` seconds ago."""
        self._by_relay[name] = max(self._by_relay.get(name, 0.0), self._now() - max(quiet_s, 0.0))

    def forget_relayed(self, name: ProcessId) -> None:
        """Forget when relaying members last heard from `name`, because its relay has ended."""
        self._by_relay.pop(name, None)

    def note_collected(self, quiet_s: Mapping[ProcessId, float], names: Iterable[ProcessId]) -> None:
        """Record when the member that relays heartbeats last heard each of `names`, in seconds ago in `quiet_s`."""
        now = self._now()
        for name in names:
            seconds = quiet_s[name]
            self._by_collector[name] = now - seconds if seconds > 0 else now

    def forget_collected(self, *, resting: Collection[ProcessId]) -> None:
        """Forget the relayed heartbeat times of peers not in `resting` whose links are down or were heard later."""
        for name in self._by_collector.keys() - resting:
            connection = self._mesh.connection(name)
            if connection is None or connection.spoke >= self._by_collector[name]:
                del self._by_collector[name]
