"""`Absentees` tells a bus that closes whether it may be the last of a side that is cut off.

A receipt shows only that one member has a publication. For example, two buses share a line that is down, and a deploy
closes both. Each confirms the other's publications, and the members behind the line never get them. The last of the two
cannot tell those members from dead ones, so an error would fail every survivor of a crash. It warns.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from causalcast.runtime.limits import MISSED_S
from causalcast.runtime.transport.identity import member_name

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import MembershipChanged, ProcessId
    from causalcast.runtime.hosts.base import BaseHost

GIVEN_UP: Final = 64
"""So many members that were given up are remembered, and so many that are silent, the latest ones."""


class Absentees:
    """The members that one member of a bus has given up. Its host knows those that it still counts."""

    def __init__(self) -> None:
        self._silent: list[ProcessId] = []
        self._given_up: dict[ProcessId, float] = {}
        """The members that were evicted while they were silent, and when."""
        self._joined_at: dict[str, float] = {}
        """By name, when a member has last joined, if joiners get no backlog. Such a group has a fixed list of names."""
        self._side = 1
        """How many members this one has heard at the last event, itself included."""

    def note(self, event: MembershipChanged, host: BaseHost) -> None:
        """Take note of an event of `host`. This costs O(members)."""
        now = time.monotonic()
        given_up = self._given_up
        if self._side > len(given_up):
            # The larger side takes them for dead in the end. Otherwise one crash would make every later end warn.
            given_up = {name: at for name, at in given_up.items() if now - at < MISSED_S}
        given_up |= {name: now for name in event.evicted if name in self._silent}
        silent = [name for name in (*self._silent, *event.silent) if name not in event.evicted]
        # A successor may join before or after its predecessor is missed.
        heard = host.peers.reachable()
        returned = set(map(member_name, (*event.joined, *event.back, *event.left, *heard)))
        self._given_up = {name: at for name, at in [*given_up.items()][-GIVEN_UP:] if member_name(name) not in returned}
        self._silent = [name for name in silent[-GIVEN_UP:] if member_name(name) not in returned]
        self._side = 1 + len(heard)
        if not host.gives_joiners_its_backlog:
            self._joined_at |= dict.fromkeys(map(member_name, event.joined), now)

    def watch_close(self, host: BaseHost, *, waits: bool) -> Callable[[], set[ProcessId]]:
        """Call this before `host` closes. Afterwards, the result returns whom it has missed, if it was the last to go.

        A member that closes at the same time, or does not answer a close that `waits`, passes nothing on. Nor does one
        that has joined during the cut without a backlog, as the successors in a deploy of a cube do.
        """
        began = time.monotonic()
        missing = host.missing
        cut_at = began - max((host.heard_s(peer) or 0.0 for peer in missing), default=0.0)
        heard = [peer for peer in host.peers.reachable() if self._joined_at.get(member_name(peer), cut_at) <= cut_at]
        missed = {*missing, *self._given_up}

        def missed_by_last() -> set[ProcessId]:
            staying = [peer for peer in heard if not host.has_said_goodbye(peer)]
            silent = [peer for peer in staying if waits and host.has_ignored_close(peer, time.monotonic() - began)]
            return missed.union(silent) if silent == staying else set()

        return missed_by_last
