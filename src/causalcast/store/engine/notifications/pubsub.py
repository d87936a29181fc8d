"""This module has the subscriptions at one site, the way of published messages to the others, and keyspace
notifications.

The site that runs a command publishes the notifications that the `notify-keyspace-events` of any site asks for. Only
`keymiss` stays at its own site.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import re
import sys
from collections import deque
from typing import TYPE_CHECKING, Final

from causalcast import member_name
from causalcast.store.config import Config
from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.data.operations import NEVER, Publish, name_of
from causalcast.store.data.replication.replica import BATCH_BYTES, SiteReplica
from causalcast.store.engine.client import Client
from causalcast.store.engine.group.neighbours import Neighbours
from causalcast.store.engine.group.peers import Peers
from causalcast.store.engine.notifications.subscriber_counts import SubscriberCounts
from causalcast.store.errors import TooLargeError
from causalcast.store.patterns import PatternIndex, matcher
from causalcast.store.resp import Push

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory

logger = logging.getLogger("causalcast")

CHANNEL, PATTERN, SHARD = range(3)
MAX_MESSAGE_AGE_MS: Final = 60_000
"""A published message is dropped if it waits for longer at its site, or on its way."""
MAX_DELAYED_BYTES: Final = 32 * 2**20
"""Beyond so many bytes of delayed messages, the oldest are dropped."""
_DELAYED_OVERHEAD: Final = 200
_KEYSPACE_CHANNEL: Final = re.compile(rb"__key(space|event)@(\d\d?)__:")


class Outbox:
    """The outbox sends published messages to the other sites, or delays them in memory.

    All that is sent is kept on disk for absent sites, which would drop it as too old. So messages are sent only up to
    an allowance for each epoch, and the epoch does not end while a site is away.

    Invariant: messages leave in the order of their publication. While one is delayed, all later ones are delayed too.
    """

    def __init__(self, replica: SiteReplica) -> None:
        self._replica = replica
        self.allowance = sys.maxsize
        """The bytes of messages that all sites together may send in one epoch. The periodic work sets it."""
        self.delayed: deque[tuple[int, Publish]] = deque()
        """The messages that wait, oldest first, each with the time of its publication."""
        self.dropped = 0
        self._delayed_bytes = 0
        self._epoch = 0
        self._spent = 0
        self._warned = False

    def causal_fields(self) -> dict[str, int]:
        """Return the counts of messages for the section `causal` of INFO."""
        return {"held_messages": len(self.delayed), "dropped_messages": self.dropped}

    def put(self, publish: Publish, *, later: bool = False) -> None:
        """Add a message to the batch, or delay it; with `later` it is always delayed. Raises `TooLargeError`."""
        replica = self._replica
        if not (later or self.delayed) and self._allows():
            replica.emit(publish)
            self.count(publish)
            return
        if len(publish.channel) + len(publish.message) > replica.value_limit:
            raise TooLargeError(replica.value_limit)
        self.delayed.append((replica.now, publish))
        self._delayed_bytes += _weight(publish)
        if replica.keyspace.undo is None:
            self.drop_old()

    def count(self, publish: Publish) -> None:
        """Charge a message of any site to the allowance."""
        self._allows()
        self._spent += len(publish.channel) + len(publish.message) + 8

    def retract(self, keep: int) -> None:
        """Take back all but the first `keep` of the delayed messages, when a transaction is rolled back."""
        while len(self.delayed) > keep:
            self._delayed_bytes -= _weight(self.delayed.pop()[1])

    def release(self) -> bool:
        """Add delayed messages to the batch. Returns whether more can go as soon as that batch is sent."""
        replica = self._replica
        while self.delayed and self._allows():
            if len(replica.batch) > BATCH_BYTES:
                return True
            replica.emit(publish := self._take())
            self.count(publish)
            self._warned = False
        if self.delayed and self.allowance and replica.timeline.idle:
            replica.begin()  # the epoch needs a batch to end
        return False

    def _allows(self) -> bool:
        """Whether the allowance of the present epoch is not spent yet."""
        if self._epoch != self._replica.timeline.epoch:
            self._epoch = self._replica.timeline.epoch
            self._spent = 0
        return self._spent < self.allowance

    def _take(self) -> Publish:
        _, publish = self.delayed.popleft()
        self._delayed_bytes -= _weight(publish)
        return publish

    def drop_old(self) -> None:
        """Drop the delayed messages that are too old or too many."""
        oldest = self._replica.now - MAX_MESSAGE_AGE_MS
        while self.delayed:
            is_first_too_old = self.delayed[0][0] < oldest
            if not is_first_too_old and self._delayed_bytes <= MAX_DELAYED_BYTES:
                break
            self._take()
            self.dropped += 1
            if not self._warned:
                self._warned = True
                logger.warning(
                    "published messages reach only this site's subscribers, because another site is unreachable"
                )


def _weight(publish: Publish) -> int:
    return len(publish.channel) + len(publish.message) + _DELAYED_OVERHEAD


class PubSub:
    """The subscribers of one site.

    A message travels in the batch, behind the writes before it. It reaches subscribers at the end of its step, so a
    transaction that is rolled back has published nothing.
    """

    def __init__(
        self, replica: SiteReplica, config: Config, peers: Peers, places: PlaceDirectory, neighbours: Neighbours
    ) -> None:
        self._replica = replica
        self._config = config
        self._peers = peers
        self._places = places
        self._neighbours = neighbours
        self.subscribers: tuple[dict[bytes, dict[Client, None]], ...] = ({}, {}, {})
        """The subscribed clients by channel, by pattern and by shard channel."""
        self._patterns = PatternIndex()
        self.counts_to_announce = SubscriberCounts(self.subscribers, places)
        self.due: list[tuple[Client, Push]] = []
        """The messages that the `SiteWriter` hands to their subscribers at the end of the step."""
        self.outbox = Outbox(replica)
        self.events = ""
        """The letters of the keyspace events that this site publishes."""

    def update_events(self) -> None:
        """Compute `events` from the settings of all sites, since any site may run a write that a subscriber awaits.

        A miss is no write, and stays at its own site.
        """
        elsewhere = "".join(site.events for site in self._neighbours.by_identity.values()).replace("m", "")
        self.events = "".join(dict.fromkeys(self._config.notify_keyspace_events + elsewhere))

    def stats_fields(self) -> dict[str, int]:
        """Return for INFO how many channels and patterns have subscribers at this site."""
        return {"pubsub_channels": len(self.subscribers[CHANNEL]), "pubsub_patterns": len(self.subscribers[PATTERN])}

    def reset_stats(self) -> None:
        """Do nothing, since both fields describe the present."""

    def subscribe(self, client: Client, kind: int, channel: bytes) -> None:
        """Subscribe a client to a channel, pattern or shard channel."""
        if kind == PATTERN and channel not in self.subscribers[kind]:
            self._patterns.add(channel)
        self.subscribers[kind].setdefault(channel, {})[client] = None
        client.subscriptions[kind][channel] = None
        client.subscribed = True
        self.counts_to_announce.record(kind, channel)

    def unsubscribe(self, client: Client, kind: int, channel: bytes) -> None:
        """End a subscription, if there is one."""
        if channel in client.subscriptions[kind]:
            del client.subscriptions[kind][channel], self.subscribers[kind][channel][client]
            if not self.subscribers[kind][channel]:
                del self.subscribers[kind][channel]
                if kind == PATTERN:
                    self._patterns.remove(channel)
            client.subscribed = any(client.subscriptions)
            self.counts_to_announce.record(kind, channel)

    def channels(self, kind: int) -> dict[bytes, None]:
        """Return the channels of a kind that have subscribers, here or at a site that can be reached."""
        tables = (each.subscribers[kind] for each in self._neighbours.reachable())
        return dict.fromkeys(itertools.chain(self.subscribers[kind], *tables))

    def counts(self, kind: int, channels: list[bytes]) -> list[int]:
        """Return how many subscribers each channel has, here and at the sites that can be reached."""
        tables = [each.subscribers[kind] for each in self._neighbours.reachable()]
        return [len(self.subscribers[kind].get(x, ())) + sum(table.get(x, 0) for table in tables) for x in channels]

    def receivers_elsewhere(self, publish: Publish) -> int:
        """Return how many receivers a message has at the other sites that can be reached, as these have announced."""
        count = 0
        if not any(any(site.subscribers) for site in self._neighbours.by_identity.values()):
            return count  # it costs more to find out which sites can be reached
        for site in self._neighbours.reachable():
            count += site.subscribers[SHARD if publish.sharded else CHANNEL].get(publish.channel, 0)
            for pattern, subscribers in () if publish.sharded else site.subscribers[PATTERN].items():
                count += subscribers if matcher(pattern)(publish.channel) else 0
        return count

    def publish(self, publish: Publish) -> int:
        """Publish at all sites; returns the number of receivers at this one."""
        places = self._places
        # A message for all sites would split a transaction that goes to some sites in two.
        self.outbox.put(publish, later=places.running is not None and places.table.of_message(publish) is None)
        return self.deliver(publish)

    def hear(self, publish: Publish, origin: str, wall_ms: int) -> None:
        """Deliver a message that was published at that time of its origin's clock, unless it is too old."""
        self.outbox.count(publish)
        if publish.channel.startswith(b"__key"):
            self._note_expiry(publish, wall_ms)
        if self._replica.now + self._peers.clock_offsets.get(member_name(origin), 0) - wall_ms <= MAX_MESSAGE_AGE_MS:
            self.deliver(publish)
        else:
            self.outbox.dropped += 1

    def _note_expiry(self, publish: Publish, wall_ms: int) -> None:
        """If another site announces the expiry of a key that it has yet to remove, do not announce it again here."""
        if (found := _KEYSPACE_CHANNEL.match(publish.channel)) is None or int(found[2]) >= DATABASES:
            return
        suffix = publish.channel[found.end() :]
        event, key = (suffix, publish.message) if found[1] == b"event" else (publish.message, suffix)
        if event == b"expired":
            keyspace = self._replica.keyspace
            name = name_of(int(found[2]), key)
            if (deadline := keyspace.deadlines[name[0]].get(name, NEVER)) < wall_ms:
                keyspace.announced.add(name, deadline)

    def deliver(self, publish: Publish) -> int:
        """Make a message due for the subscribers here; returns their number."""
        before = len(self.due)
        channel = publish.channel
        kind, word = (SHARD, b"smessage") if publish.sharded else (CHANNEL, b"message")
        self.due += ((each, Push([word, channel, publish.message])) for each in self.subscribers[kind].get(channel, ()))
        if self.subscribers[PATTERN] and not publish.sharded:
            for pattern in self._patterns.matching(channel):
                clients = self.subscribers[PATTERN][pattern]
                self.due += ((each, Push([b"pmessage", pattern, channel, publish.message])) for each in clients)
        return len(self.due) - before

    def notify(self, database: int, category: str, event: str, key: bytes) -> None:
        """Publish a keyspace event, if some site's `notify-keyspace-events` asks for it."""
        wanted = self.events
        send = self.deliver if category == "m" else self.publish  # a read sends nothing to other sites
        # The write is done; a notification that no longer fits its message must not make it look refused.
        with contextlib.suppress(TooLargeError):
            if category in wanted and "K" in wanted:
                send(Publish(b"__keyspace@%d__:%b" % (database, key), event.encode()))
            if category in wanted and "E" in wanted:
                send(Publish(b"__keyevent@%d__:%b" % (database, event.encode()), key))
