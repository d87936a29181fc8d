"""`MqttBroker` has the sessions and retained messages of one node, and gives each publication to its subscribers.

The module has no input or output of its own. Its state follows from the last save and the broadcasts since then, so
`receive` also serves to repeat those after a crash. What a client changes in any other way is saved before the client
is told of it.
"""

from __future__ import annotations

import secrets
import time
from collections import deque
from typing import TYPE_CHECKING, Final

from causalcast.mqtt.filters import FilterTree, is_filter
from causalcast.mqtt.limits import (
    BACKLOG_BYTES,
    FILTER_LEVELS,
    RETAINED_BYTES,
    SESSION_BYTES,
    SESSION_SUBSCRIPTIONS,
    SESSIONS,
    SUBSCRIPTIONS,
    TOPIC_BYTES,
)
from causalcast.mqtt.messages import MqttPublication, RetainedCopied
from causalcast.mqtt.packets import NEVER, NO_LOCAL, QOS_BITS, RETAIN_AS_PUBLISHED, PacketError, Reason
from causalcast.mqtt.retained import RetainedCopier, RetainedMessages
from causalcast.mqtt.sessions import MqttSession, SessionLedger, SharedMessage

if TYPE_CHECKING:
    from collections.abc import Sequence

    from causalcast.mqtt.messages import NodeMessage, TreeAccess
    from causalcast.mqtt.packets import ConnectRequest
    from causalcast.mqtt.sessions import SessionClient

EXPIRY_TICKS: Final = 60
"""Retained messages that have expired are freed once in so many ticks."""


class MqttBroker:
    """The state of one node's broker."""

    def __init__(self, tree: TreeAccess) -> None:
        self.tree = tree
        self.ledger = SessionLedger()
        self.sessions: dict[str, MqttSession] = {}
        self.retained = RetainedMessages()
        self.copier = RetainedCopier(self.retained, tree)
        self.subscriptions = 0
        self._filters = FilterTree[MqttSession]()
        self._timed: dict[MqttSession, None] = {}
        """The sessions without a client that will expire, or whose will is not published yet."""
        self._wills: deque[MqttPublication] = deque()
        """The wills that are due, and not sent yet."""
        self._ticks = 0

    # ------------------------------------------------------------------ sessions

    def connect(self, client: SessionClient, request: ConnectRequest) -> tuple[MqttSession, bool]:
        """Return the session for a new connection, and whether it existed. Raises `PacketError`."""
        name = request.client or f"auto-{secrets.token_hex(12)}"
        if (former := self.sessions.get(name)) is not None:
            if former.client is not None:
                former.client.refuse(PacketError(Reason.TAKEN_OVER, "another connection has the same client id"))
            self._follow_clock(former, time.time())
        if request.is_clean and name in self.sessions:
            self._end(self.sessions[name])
        session = self.sessions.get(name)
        is_present = session is not None
        if session is None:
            if len(self.sessions) >= SESSIONS:
                raise PacketError(Reason.QUOTA_EXCEEDED, f"the node has {SESSIONS:,} sessions, which is the limit")
            session = MqttSession(name, self.ledger)
            self.sessions[name] = session
        self._timed.pop(session, None)
        session.client = client
        session.left_at = None
        session.expiry_s = request.expiry_s
        session.will = request.will
        session.touch(urgent=True)
        return session, is_present

    def disconnected(self, session: MqttSession) -> None:
        """Go on without the client of `session`, whose will is due unless the client has withdrawn it."""
        now = time.time()
        session.detach(now)
        self._timed[session] = None
        self._follow_clock(session, now)

    def resume(self) -> None:
        """After a restart and the repetition of its broadcasts: the connections of the last run have ended."""
        for session in self.sessions.values():
            if session.left_at is None:
                session.assume_sent()
                session.detach(time.time())
            self._timed[session] = None

    def tick(self) -> None:
        """Do what depends on the time. Call this once a second."""
        now = time.time()
        for session in [*self._timed]:
            self._follow_clock(session, now)
        self.copier.tick()
        self._ticks += 1
        if self._ticks % EXPIRY_TICKS == 0:
            self.retained.expire(now)

    def _follow_clock(self, session: MqttSession, now: float) -> None:
        """Publish the will of a session without a client, and end the session, if their times have come."""
        if session not in self._timed or session.left_at is None:
            return
        away_s = max(now - session.left_at, 0)
        if session.expiry_s != NEVER and away_s >= session.expiry_s:
            self._end(session)
            return
        if session.will is not None and away_s >= session.will.delay_s:
            self._queue_will(session)
        if session.will is None and session.expiry_s == NEVER:
            self._timed.pop(session, None)

    def _end(self, session: MqttSession) -> None:
        """Forget a session that has no client."""
        del self.sessions[session.name]
        self._timed.pop(session, None)
        self.unsubscribe(session, [*session.subscriptions])
        session.clear()
        self._queue_will(session)

    def _give_up(self, session: MqttSession, why: str) -> None:
        """End a session that cannot be complete any more. Its client learns that from the next CONNACK."""
        if self.sessions.get(session.name) is not session:
            return
        self.tree.report("sessions_ended", f"ends the session of {session.name!r}: {why}")
        if session.client is None:
            self._end(session)
        else:
            session.expiry_s = 0
            session.client.refuse(PacketError(Reason.QUOTA_EXCEEDED, f"the session has ended: {why}"))

    def missed(self, why: str) -> None:
        """React to broadcasts that this node will never get. Nobody knows their topics, so every subscriber is told."""
        for session in [each for each in self.sessions.values() if each.subscriptions]:
            self._give_up(session, why)
        self.copier.begin()

    # ------------------------------------------------------------------ subscriptions

    def subscribe(self, session: MqttSession, filters: Sequence[tuple[bytes, int]]) -> list[int]:
        """Add subscriptions, and queue their retained messages. Returns for each filter its QoS, or a `Reason`."""
        codes = []
        with_retained = {}
        for pattern, options in filters:
            is_new = pattern not in session.subscriptions
            if (refusal := self._refusal(session, pattern, is_new=is_new)) is not None:
                self.tree.report("refusals", f"refuses {session.name!r} the filter {pattern[:80]!r}: {refusal}")
                codes.append(int(refusal.reason))
                continue
            self.add_subscription(session, pattern, options)
            codes.append(options & QOS_BITS)
            # Retain Handling: 0 is always, 1 is for a new subscription only, and 2 is never.
            if options >> 4 <= is_new:
                with_retained[pattern] = options
        session.touch(urgent=True)
        for publication, qos in [*self.retained.matching(with_retained)]:
            if session.client is not None:
                self._deliver(publication, {session: qos | RETAIN_AS_PUBLISHED})
        return codes

    def _refusal(self, session: MqttSession, pattern: bytes, *, is_new: bool) -> PacketError | None:
        if not is_filter(pattern):
            sizes = f"at most {FILTER_LEVELS} levels and {TOPIC_BYTES:,} bytes"
            return PacketError(Reason.FILTER_INVALID, f"a filter has {sizes}, and wildcards only as whole levels")
        if pattern.startswith(b"$share/"):
            return PacketError(Reason.NO_SHARED_SUBSCRIPTIONS, "this server has no shared subscriptions")
        if is_new and (len(session.subscriptions) >= SESSION_SUBSCRIPTIONS or self.subscriptions >= SUBSCRIPTIONS):
            sizes = f"{SESSION_SUBSCRIPTIONS:,} subscriptions, and a node {SUBSCRIPTIONS:,}"
            return PacketError(Reason.QUOTA_EXCEEDED, f"a session has at most {sizes}")
        return None

    def add_subscription(self, session: MqttSession, pattern: bytes, options: int) -> None:
        """Add or replace a subscription whose filter is valid."""
        self.subscriptions += pattern not in session.subscriptions
        session.subscriptions[pattern] = options
        session.has_no_local |= bool(options & NO_LOCAL)
        self._filters.add(pattern, session, options)

    def unsubscribe(self, session: MqttSession, patterns: Sequence[bytes]) -> list[int]:
        """Remove subscriptions. Returns for each filter 0, or the `Reason` that there was none."""
        codes = []
        for pattern in patterns:
            exists = session.subscriptions.pop(pattern, None) is not None
            codes.append(0 if exists else int(Reason.NO_SUBSCRIPTION))
            if exists:
                self.subscriptions -= 1
                self._filters.remove(pattern, session)
        session.touch(urgent=True)
        return codes

    # ------------------------------------------------------------------ publications

    def publish(self, publication: MqttPublication, *, retain: bool) -> bool:
        """Broadcast and deliver a publication. Returns false if it must be tried again. Raises `PacketError`."""
        if self._wills:
            # A client that has come back must not be overtaken by the will of its former connection.
            self.send_wills()
        if retain:
            if not self.retained.has_room_for(publication):
                text = f"the retained messages take {RETAINED_BYTES:,} bytes, which is the limit; delete some"
                raise PacketError(Reason.QUOTA_EXCEEDED, text)
            publication.version = self.retained.next_version(publication.topic)
        if self._wills or not (self.tree.has_room and self.tree.send(publication)):
            return False
        self._apply(publication, is_own=True)
        return True

    def _queue_will(self, session: MqttSession) -> None:
        if (will := session.will) is None:
            return
        session.will = None
        session.touch()
        publication = MqttPublication(will.topic, will.payload, will.qos, 0, will.properties)
        if will.expiry_s is not None:
            publication.expires_at = time.time() + will.expiry_s
        if will.retain:
            publication.version = self.retained.next_version(will.topic)
        self._wills.append(publication)

    def send_wills(self) -> None:
        """Publish the wills that are due. Call this soon after any other call.

        They wait until then, since a will may overflow a session, which has a will in turn.
        """
        while self._wills and self.tree.send(self._wills[0]):
            self._apply(self._wills.popleft(), is_own=True)

    def receive(self, origin: str, message: NodeMessage, *, again: bool) -> None:
        """Act on a broadcast. One that comes `again` after a restart may be this node's own, and gets no answer."""
        is_own = origin == self.tree.identity
        if isinstance(message, MqttPublication):
            self._apply(message, is_own=is_own)
        elif not is_own:
            for publication in message.publications if isinstance(message, RetainedCopied) else ():
                if self._retain(publication) and publication.payload:
                    self._deliver(publication, self._subscribers(publication.topic, None))
            if not again:
                self.copier.receive(origin, message)

    def _apply(self, publication: MqttPublication, *, is_own: bool) -> None:
        publisher = self.sessions.get(publication.client) if is_own and publication.client else None
        if publisher is not None and publication.packet_id:
            publisher.received.add(publication.packet_id)
            publisher.touch()
        if publication.version:
            self._retain(publication)
        if subscribers := self._subscribers(publication.topic, publisher):
            self._deliver(publication, subscribers)

    def _retain(self, publication: MqttPublication) -> bool:
        """Retain `publication` unless its topic has a later value, and return whether it is the later one."""
        if not self.retained.is_news(publication):
            return False
        if self.retained.has_room_for(publication, times=2):
            self.retained.put(publication)
        else:
            self.retained.delete(publication)
            self.tree.report("dropped", f"has no room to retain a message of {publication.topic[:80]!r}")
        return True

    def _subscribers(self, topic: bytes, publisher: MqttSession | None) -> dict[MqttSession, int]:
        """Return who gets a publication, with the options that the matching subscriptions have together."""
        merged: dict[MqttSession, int] = {}
        for subscribers in self._filters.matches(topic):
            for session, options in subscribers.items():
                if session is publisher and options & NO_LOCAL:
                    continue
                if (other := merged.get(session)) is None:
                    merged[session] = options
                else:
                    merged[session] = max(options & QOS_BITS, other & QOS_BITS) | (options | other) & ~QOS_BITS
        return merged

    def _deliver(self, publication: MqttPublication, subscribers: dict[MqttSession, int]) -> None:
        """Queue `publication` for all `subscribers`, and then end the sessions that have become too large."""
        message = SharedMessage(publication, publication.memory, self.ledger.round)
        is_retained = bool(publication.version)
        too_large = []
        for session, options in subscribers.items():
            qos = min(options & QOS_BITS, publication.qos)
            if qos or (session.client is not None and session.size < SESSION_BYTES // 2):
                session.add(message, qos, retain=is_retained and bool(options & RETAIN_AS_PUBLISHED))
                if session.size > SESSION_BYTES:
                    too_large.append(session)
            elif session.client is not None:
                self.tree.report("dropped", f"drops a message with QoS 0 for {session.name!r}, which is too slow")
        for session in too_large:
            self._give_up(session, f"more than {SESSION_BYTES:,} bytes wait for it")
        while self.ledger.size > BACKLOG_BYTES and self.sessions:
            largest = max(self.sessions.values(), key=lambda each: each.size)
            self._give_up(largest, f"more than {BACKLOG_BYTES:,} bytes wait for all clients, and most for this one")
