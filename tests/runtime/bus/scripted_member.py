"""A member whose state a test sets by hand, for the rules of a bus that only read that state.

With it, a table reaches in milliseconds the moments that real members pass through only in a race.
"""

import asyncio
import math
import time
from dataclasses import dataclass
from types import SimpleNamespace

from causalcast.runtime.transport.address import Address
from causalcast.support.waiting import poll_until


def address(host):
    return Address.parse(f"{host}:7400")


@dataclass
class Peer:
    """What the member knows of another one."""

    address: Address | None
    state: str = "up"
    reason: str = ""
    heard_s: float | None = 0.0
    evicted_s: float | None = None
    is_leaving: bool = False
    answers_in_s: float = 0.0
    """How long it takes to answer the member's close."""


class ScriptedMember:
    """One object for the group, its internals, its host and the parts of that host. It opens no socket."""

    name = "a+0123abcd"
    own_address = address("a")
    default_timeout_s = 5.0

    def __init__(self, *names):
        self.host = self.liveness = self.peers = self.departure = self.membership = self
        self.mesh = self.names = self.inbox = self.settings = self
        self.others = {name: Peer(address(name)) for name in names}
        self.book = {}
        """The addresses of the members that it knows of and does not watch."""
        self.refusing = set()
        self.probed = []
        self.unreached_seeds = {}
        self.split_off = {}
        self.queue = []
        self.kept = {}
        self.disconnected_at = -math.inf
        self.has_connected = bool(names)
        self.has_reached_nobody = False
        self.has_unacknowledged = False
        self.is_evicted = False
        self.gives_joiners_its_backlog = True
        self.delivers_to_every_late_peer = False
        self.search_s = 0.0
        """How long a wait for an acknowledgement looks for other members before it gives up, as on an overlay."""
        self.gathered = None
        """How many publications the open batch has, if there is one."""

    @property
    def evicted(self):
        return self.is_evicted

    @property
    def watched(self):
        return [*self.others]

    recipients = watched

    @property
    def missing(self):
        return [name for name, each in self.others.items() if each.state == "silent"]

    def status(self):
        return SimpleNamespace(peers=self.others)

    def is_connected(self, name):
        return self.others[name].state == "up"

    def connected(self):
        return [*filter(self.is_connected, self.others)]

    def reachable(self):
        return [name for name, each in self.others.items() if each.state in ("up", "relayed")]

    def known_members(self):
        return iter([*self.others, *self.book])

    def address_of(self, name):
        return self.others[name].address if name in self.others else self.book.get(name)

    def heard_s(self, name):
        return self.others[name].heard_s

    def evicted_s(self, name):
        return self.others[name].evicted_s

    def is_known_to_leave(self, name):
        return self.others[name].is_leaving

    def has_ignored_close(self, name, waited_s):
        return self.others[name].answers_in_s > waited_s

    def delivers_to_late_peer(self, *, was_running):
        return was_running or self.delivers_to_every_late_peer

    def kept_messages(self):
        return self.kept

    def disconnect(self, name):
        self.others[name].state = "silent"
        self.disconnected_at = time.monotonic()

    def end_grant(self):
        self.has_unacknowledged |= bool(self.gathered)
        self.gathered = None

    async def wait_until_acknowledged(self, is_futile):
        self.end_grant()
        if self.search_s:
            await asyncio.sleep(self.search_s)
        await poll_until(lambda: not self.has_unacknowledged or self.is_evicted or is_futile())
        return not (self.has_unacknowledged or self.is_evicted)

    async def resolve(self, address):
        """End a probe of a port before it dials, with the error that the dial would have."""
        self.probed.append(address)
        raise ConnectionRefusedError if address in self.refusing else TimeoutError
