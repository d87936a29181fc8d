"""This module tells clients which keys to drop from their caches: Redis's client tracking. Nothing is replicated.

Invariants:

- Whatever changes the value that this site shows is announced before any later reply or message on the connection.
  That is an operation of any site, or this site's clock passing a deadline.
- What a client's own request changes is announced after its reply, which may show the older value.

An announcement may come without a change. While no client tracks, nothing here runs.

Client tracking hooks in where the key space applies an operation, not where WATCH does. WATCH's hook leaves out the
removal of an expired key, and a site whose clock is behind still shows that key. Tracking has timers of its own,
since a site hides an expired key before any operation removes it. A home tracks nothing for the clients of other
sites. Their own site tracks the keys of a request from the moment it leaves. A key that has changed before the reply is
handed out is invalidated behind that reply, which may show either value.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from causalcast.store.config import Config
from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.data.operations import Flush, Forward, ForwardAnswer, Name, database_of, key_of
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.client import Block, Client, Wait
from causalcast.store.engine.databases import Databases
from causalcast.store.resp import Arguments, Push, Reply
from causalcast.store.table import find

MAX_TRACKED_BYTES: Final = 256 * 2**20
"""The most bytes of names of tracked keys. Beyond this or `tracking-table-max-keys`, the oldest are invalidated."""
CHANNEL: Final = b"__redis__:invalidate"
_SPARE_TIMERS: Final = 1024
_ANNOUNCED: Final = -1


class Tracker:
    """The settings of one client, from CLIENT TRACKING ON until OFF."""

    def __init__(self, client: Client, mode: str) -> None:
        self.client: Client | None = client
        """The client; `None` once tracking is off, when `Tracking.readers` may still list this tracker."""
        self.mode = mode
        """`bcast`, `optin`, `optout`, or nothing."""
        self.prefixes: list[bytes] = []
        self.noloop = False
        self.redirect = 0
        self.broken = False
        """The client that was to get the messages has gone."""
        self.caching = False
        """CLIENT CACHING has made an exception for the next request."""
        self.waits_in: Arguments | None = None
        """The request in which the client waits. CLIENT CACHING still applies when that request runs again."""


class Tracking:
    """The tracking clients of one site, and the keys that they have read. As in Redis, a key has no database here.

    The key space lists each written key in `Keyspace.changes`. `deliver` turns that list, and the deadlines that have
    passed, into invalidations.
    """

    def __init__(
        self,
        replica: SiteReplica,
        config: Config,
        clients: dict[int, Client],
        databases: Databases,
        configure: Callable[[], None],
    ) -> None:
        self._replica = replica
        self._config = config
        self._clients = clients
        self._databases = databases
        self._configure = configure
        self._keyspace = replica.keyspace
        self.trackers: dict[Client, Tracker] = {}
        self.readers: OrderedDict[bytes, tuple[Tracker, ...]] = OrderedDict()
        """By key, the trackers that may have it in their caches. The key that was read longest ago comes first."""
        self.prefixes: dict[bytes, dict[Tracker, None]] = {}
        """By prefix, the trackers in the mode BCAST."""
        self.items = 0
        """How many trackers `readers` lists, counted for each key."""
        self._bytes = 0
        self._now = 0
        self._evicted = 0
        self._caller: Tracker | None = None
        """The tracker of the client whose request is running."""
        self._home_requests: dict[Tracker, Forward] = {}
        """The last request for a home of each client with NOLOOP."""
        self._deadlines: dict[Name, int] = {}
        """By key, the time after which the clock changes what it shows. `_ANNOUNCED` stays until the key is written or
        read."""
        self._timers: list[tuple[int, Name]] = []
        self._due: dict[Tracker, dict[bytes, bytes]] = {}
        """By tracker, the keys to announce. Keys with the same value here share a message."""

    def tracker_of(self, client: Client) -> Tracker | None:
        """Return the settings of a client that has tracking on."""
        return self.trackers.get(client)

    def start(self, client: Client, mode: str, prefixes: list[bytes]) -> Tracker:
        """Turn tracking on for a client, or add to its prefixes."""
        tracker = self.trackers.setdefault(client, Tracker(client, mode))
        self._caller = tracker
        tracker.prefixes += prefixes
        for prefix in prefixes:
            self.prefixes.setdefault(prefix, {})[tracker] = None
        self._configure()
        return tracker

    def stats_fields(self) -> dict[str, int]:
        """Return the size of the table of tracked keys for INFO."""
        return {
            "tracking_total_keys": len(self.readers),
            "tracking_total_items": self.items,
            "tracking_total_prefixes": len(self.prefixes),
        }

    def reset_stats(self) -> None:
        """Do nothing, since all fields describe the present."""

    def stop(self, client: Client) -> None:
        """Turn tracking off for a client, if it is on."""
        if (tracker := self.trackers.pop(client, None)) is None:
            return
        tracker.client = None
        self._home_requests.pop(tracker, None)
        for prefix in tracker.prefixes:
            del self.prefixes[prefix][tracker]
            if not self.prefixes[prefix]:
                del self.prefixes[prefix]
        if not self.trackers:
            self._forget_keys()
            self._keyspace.changes = []
            self._configure()

    def _forget_keys(self) -> None:
        self.readers = OrderedDict()
        self._deadlines = {}
        self._timers = []
        self._due = {}
        self.items = 0
        self._bytes = 0

    def _set_readers(self, key: bytes, readers: tuple[Tracker, ...]) -> None:
        old = self.readers.pop(key, ())
        self.items += len(readers) - len(old)
        self._bytes += len(key) * (bool(readers) - bool(old))
        if readers:
            self.readers[key] = readers

    # Requests

    def begin(self, client: Client, args: Arguments, evicted: int) -> None:
        """Announce all changes so far, before a request runs. `evicted` is the number of keys evicted so far."""
        self.deliver()
        self._evicted = evicted
        tracker = self.trackers.get(client)
        self._caller = tracker
        if tracker is not None and args is not tracker.waits_in:
            tracker.waits_in = None
            self._home_requests.pop(tracker, None)
            follows_client_command = client.last is not None and client.last.name.startswith("client|")
            if client.queued is None and not follows_client_command:
                tracker.caching = False

    def end(self, args: Arguments, reply: Reply, evicted: int) -> None:
        """Mark the changes since `begin` as the caller's own, for NOLOOP, unless keys were evicted for its request."""
        if (tracker := self._caller) is not None:
            self.put_off(args, reply)
            if tracker.noloop and self._evicted == evicted:
                self._keyspace.track(tracker)

    def put_off(self, args: Arguments, reply: Reply) -> None:
        """Keep CLIENT CACHING in force for a request whose `reply` says that it is to run again."""
        if self._caller is not None and isinstance(reply, Block | Wait):
            self._caller.waits_in = args

    def read(self, name: Name, key: bytes, found: bool) -> None:
        """Track a key that the running request, or its script, has read."""
        tracker = self._caller
        tracked = False
        if tracker is not None:
            # CLIENT CACHING turns the tracking of one request on under OPTIN, and off under OPTOUT.
            tracked = tracker.mode in (("optin",) if tracker.caching else ("", "optout"))
            if tracked and tracker not in (readers := self.readers.get(key, ())):
                self._set_readers(key, (*(each for each in readers if each.client is not None), tracker))
        # A client with BCAST may cache what its other connections read.
        if found and (tracked or self._listeners(key)):
            self._set_timer(name)

    def asks(self, client: Client, request: Forward) -> None:
        """Track what a request for a home may read. NOLOOP must also know the writes that come with its answer."""
        if (tracker := self.trackers.get(client)) is None:
            return
        if tracker.noloop:
            self._home_requests[tracker] = request
        self.expects(client, [args for unit in (request.commands, *request.more) for args in unit])

    def expects(self, client: Client, commands: list[Arguments]) -> None:
        """Track the keys that commands may read, whose replies the client gets later. `shows` must follow."""
        if (tracker := self.trackers.get(client)) is None:
            return
        for key in _keys_in(commands, reads=True):
            if tracker not in (readers := self.readers.get(key, ())):
                self._set_readers(key, (*(each for each in readers if each.client is not None), tracker))

    def shows(self, client: Client, commands: list[Arguments]) -> None:
        """Invalidate those keys that commands have read earlier or elsewhere and that are not tracked any more.

        The reply to the commands comes next, and the invalidation after it.
        """
        if (tracker := self.trackers.get(client)) is None:
            return
        self.deliver()
        for key in dict.fromkeys(_keys_in(commands, reads=True)):
            readers = self.readers.get(key, ())
            name = client.db.name(key)
            has_expired = name in client.db.values and not client.db.live(name)
            if tracker not in readers or has_expired:
                self._due.setdefault(tracker, {})[key] = key
                continue
            self._set_timer(name)
            if tracker.mode == "bcast" and not client.early_replies:  # its prefixes take over
                self._set_readers(key, tuple(each for each in readers if each is not tracker))

    def read_elsewhere(self, request: Forward) -> None:
        """Have the clients with BCAST drop the keys that a request has read at a place. No write to these arrives."""
        for key in _keys(request, reads=True) if self.prefixes else ():
            self._invalidate(key, None)

    # Announcing

    def invalidate_all(self) -> None:
        """Have every cache emptied."""
        if self.trackers:
            self._keyspace.track(Flush(0, {}))

    def deliver(self) -> None:
        """Send all invalidations that are due, unless a transaction or script is running."""
        keyspace = self._keyspace
        now = self._replica.now
        if keyspace.undo is not None:
            return
        # A clock that goes back shows expired keys again.
        everything = now < self._now
        self._now = now
        if keyspace.changes:
            everything |= self._take_changes()
        if everything:
            self._forget_keys()
            for tracker in list(self.trackers.values()):
                self._send(tracker, None)
        while self._timers and self._timers[0][0] < now:
            at, name = heapq.heappop(self._timers)
            if self._deadlines.get(name) == at:
                self._deadlines[name] = _ANNOUNCED
                if self._invalidate(key_of(name), None) and self._databases.of(name).live(name):
                    self._set_timer(name)  # it was the deadline of a field
        most = self._config.tracking_table_max_keys
        while 0 < most < len(self.readers) or self._bytes > MAX_TRACKED_BYTES:
            self._invalidate(next(iter(self.readers)), None, changed=False)
        if self._due:
            due = self._due
            self._due = {}
            for tracker, keys in due.items():
                messages: dict[bytes, list[bytes]] = {}
                for key, group in keys.items():
                    messages.setdefault(group, []).append(key)
                for message in messages.values():
                    self._send(tracker, message)

    def _take_changes(self) -> bool:
        """Make the written keys due; returns whether a database was flushed.

        A `Tracker` or a `ForwardAnswer` among the names says whose request has written those before it.
        """
        changes = self._keyspace.changes
        self._keyspace.changes = []
        names: list[Name] = []
        for each in changes:
            if isinstance(each, Name):
                names.append(each)
            elif isinstance(each, Flush):
                if each.database < DATABASES:
                    return True
            elif isinstance(each, ForwardAnswer):
                author = next((x for x, request in self._home_requests.items() if request.number == each.number), None)
                # The home also removes expired and evicted keys there.
                own = set(_keys(self._home_requests[author], reads=False)) if author else set()
                self._written([name for name in names if key_of(name) in own], author)
                self._written([name for name in names if key_of(name) not in own], None)
                names = []
            else:
                self._written(names, each)
                names = []
        self._written(names, None)
        return False

    def _written(self, names: list[Name], author: Tracker | None) -> None:
        """Make written keys due for all their trackers but `author`."""
        for name in dict.fromkeys(names):
            if database_of(name) >= DATABASES:
                continue
            if self._deadlines.pop(name, None) == _ANNOUNCED and name not in self._databases.of(name).values:
                continue  # the removal of a key that the clock has hidden
            if self._invalidate(key_of(name), author):
                self._set_timer(name)

    def _invalidate(self, key: bytes, author: Tracker | None, *, changed: bool = True) -> bool:
        """Make a key due for all its trackers but `author`. Returns whether some client goes on tracking the key."""
        if readers := self.readers.get(key, ()):
            self._set_readers(key, (author,) if author in readers else ())
        listeners = self._listeners(key) if changed else []
        for group, tracker in (*((key, each) for each in readers), *listeners):
            if tracker is not author and tracker.client is not None:
                self._due.setdefault(tracker, {})[key] = group
        return author in readers or bool(listeners)

    def _listeners(self, key: bytes) -> list[tuple[bytes, Tracker]]:
        """Return the clients with BCAST that may learn of a key, each with its prefix."""
        return [
            (prefix, tracker)
            for prefix, trackers in self.prefixes.items()
            if key.startswith(prefix)
            for tracker in trackers
            if tracker.client is not None and tracker.client.user.may_name(key)
        ]

    def _set_timer(self, name: Name) -> None:
        """Have a key invalidated when its next deadline, or that of one of its fields, has passed."""
        at = self._databases.of(name).next_deadline(name)
        if at is None:
            self._deadlines.pop(name, None)
        elif self._deadlines.get(name) != at:
            self._deadlines[name] = at
            heapq.heappush(self._timers, (at, name))
            if len(self._timers) > 2 * len(self._deadlines) + _SPARE_TIMERS:
                self._timers = sorted((at, name) for name, at in self._deadlines.items() if at != _ANNOUNCED)

    def _send(self, tracker: Tracker, keys: list[bytes] | None) -> None:
        """Push an invalidation to a tracker's client, or to the one it redirects to. `None` stands for all keys."""
        if (client := tracker.client) is None:
            return
        target = self._clients.get(tracker.redirect) if tracker.redirect else client
        if target is None:
            tracker.broken = True
            if client.resp3:
                client.push(Push([b"tracking-redir-broken", tracker.redirect]))
        elif target.resp3:
            target.push(Push([b"invalidate", keys]))
        elif tracker.redirect and target.subscribed:
            target.push(Push([b"message", CHANNEL, keys]))


def _keys(request: Forward, *, reads: bool) -> Iterable[bytes]:
    """Yield the keys that a request for a home names in commands that may read, or in those that may write."""
    for unit in (request.commands, *request.more):
        yield from _keys_in(unit, reads=reads)


def _keys_in(commands: list[Arguments], *, reads: bool) -> Iterable[bytes]:
    for args in commands:
        entry = find(args)
        if (entry.reads or entry.runs_scripts) if reads else entry.replicates:
            yield from entry.keys(args)
