"""`CleanWills` keeps the wills of clean sessions through a crash, and holds them until the tree has been asked.

It covers the wills that are not retained. A retained will needs no question, because its version decides.

A will is written to the file before CONNACK, without a sync, and no other node is told of a connection. After a restart
the node asks all nodes whether the devices of its broken connections have connected there since. An ancestor always
answers, or a near node if the root asks. The answer follows all that its sender had, so the node has caught up when it
arrives. The other nodes answer only for a device that they have seen, and get `ANSWER_TICKS` more for that.

Two connections are of one device if their wills have the same topic in the tree, and their client ids or their wills'
payloads are equal. The payload identifies the many clients that take a new id for each connection.
"""

import hashlib
import time
from collections.abc import Callable, Iterable
from itertools import count
from typing import Final, NamedTuple

from causalcast import member_name
from causalcast.mqtt.auth.acl import WRITE
from causalcast.mqtt.limits import SEEN_DEVICES
from causalcast.mqtt.messages import DevicesFound, DevicesWanted, TreeAccess, encode
from causalcast.mqtt.packets import WillRequest
from causalcast.mqtt.records import SavedNode, SavedWill
from causalcast.mqtt.sessions import MqttSession

ANSWER_TICKS: Final = 4
"""Wills are held for so many ticks after the node has caught up, for the answers of farther nodes."""
UNANSWERED_TICKS: Final = 60
"""They are held for at most so many ticks with a link to the tree. Nodes up to 0.11.0 do not answer."""


class _Digests(NamedTuple):
    """What identifies a device. Each digest also covers the topic of its will."""

    of_name: bytes
    of_payload: bytes
    of_both: bytes


class _Question(NamedTuple):
    """A question of another node, which is answered again when one of its devices connects here."""

    asked_ns: int
    last_tick: int
    rows: dict[bytes, list[int]]
    """By digest, the asker's wills that were not answered yet."""


class CleanWills:
    """Both sides at one node. `publish` queues a will, and the broker calls `forget` once it has sent that will."""

    def __init__(
        self,
        tree: TreeAccess,
        node: SavedNode,
        saved: dict[int, SavedWill | None],
        publish: Callable[[int, SavedWill], None],
    ) -> None:
        self._tree = tree
        self._node = node
        self._publish = publish
        self._held = {row: each for row, each in saved.items() if each}
        """The wills of the connections that a crash has broken."""
        self._held_by_digest: dict[bytes, list[int]] = {}
        self._new_rows = count(max(saved, default=0) + 1)
        self._rows: dict[MqttSession, int] = {}
        self._changes: dict[int, SavedWill | None] = {}
        self._asked_ns = 0
        self._ticks_left = UNANSWERED_TICKS
        self._ticks = 0
        self._seen: dict[bytes, int] = {}
        """By digest, the time of day of a device's last connection here, the latest last."""
        self._questions: dict[str, _Question] = {}

    def take_changes(self) -> dict[int, SavedWill | None]:
        """Return what has changed since the last call."""
        changes = self._changes
        self._changes = {}
        return changes

    def _digests(self, name: str, will: WillRequest) -> _Digests:
        topic = self._node.prefix + will.topic
        parts = ((topic, name), (topic, will.payload), (topic, name, will.payload))
        return _Digests(*(hashlib.blake2b(encode(each), digest_size=16).digest() for each in parts))

    def _digests_of(self, session: MqttSession) -> _Digests | None:
        """Return those of a client with a will. One that may not publish its will must not withdraw another."""
        will = session.will
        if will is None or (session.rights is not None and not session.rights.allow(WRITE, will.topic)):
            return None
        return self._digests(session.name, will)

    def connected(self, session: MqttSession) -> None:
        """Take note of a new connection. A held will of the same device is published now, ahead of its messages."""
        now_ns = time.time_ns()
        if session.will is not None and not (session.will.retain or session.expiry_s):
            row = next(self._new_rows)
            self._rows[session] = row
            self._changes[row] = SavedWill(session.name, session.user, session.will, now_ns)
        if (digests := self._digests_of(session)) is None:
            return
        for digest in (digests.of_name, digests.of_payload):
            self._release(self._held_by_digest.pop(digest, ()))
            self._seen.pop(digest, None)
            self._seen[digest] = now_ns
            if len(self._seen) > 2 * SEEN_DEVICES:
                del self._seen[next(iter(self._seen))]
        for asker, question in self._questions.items():
            if rows := [row for digest in digests for row in question.rows.pop(digest, ())]:
                self._tree.send_to(DevicesFound(asker, question.asked_ns, rows), [asker])

    def take_row(self, session: MqttSession) -> int:
        """Return the key of a session's will for `forget`, or 0 if it has none here."""
        return self._rows.pop(session, 0)

    def forget(self, row: int) -> None:
        """Delete a will that was sent or withdrawn."""
        if row:
            self._changes[row] = None

    def begin(self, is_local: Callable[[bytes], bool]) -> None:
        """After a restart, publish the wills whose topics concern no other node."""
        self._release([row for row, each in self._held.items() if is_local(each.will.topic)])
        for row, each in self._held.items():
            for digest in self._digests(each.name, each.will):
                self._held_by_digest.setdefault(digest, []).append(row)

    def _release(self, rows: Iterable[int]) -> None:
        for row in rows:
            if (saved := self._held.pop(row, None)) is not None:
                self._publish(row, saved)

    def tick(self, *, has_contact: bool, is_alone: bool) -> None:
        """Ask the tree, and publish the wills whose wait is over. Call this once a second."""
        self._ticks += 1
        self._questions = {asker: each for asker, each in self._questions.items() if each.last_tick >= self._ticks}
        if self._held and self._asked_ns:
            self._ticks_left -= has_contact
        elif self._held and not is_alone:
            wills = self._held.items()
            devices = [(row, each.connected_ns, *self._digests(each.name, each.will)) for row, each in wills]
            question = DevicesWanted(time.time_ns(), devices)
            self._asked_ns = question.asked_ns if self._tree.send(question) else 0
        if is_alone or self._ticks_left <= 0:
            self._release([*self._held])
            self._held_by_digest.clear()

    def receive(self, origin: str, message: DevicesWanted | DevicesFound, sessions: Iterable[MqttSession]) -> None:
        """Act on a question or an answer of another node."""
        identity = self._tree.identity
        if isinstance(message, DevicesWanted):
            self._answer(origin, message, sessions)
        elif message.asker == identity and message.asked_ns == self._asked_ns:
            for row in message.rows:
                if self._held.pop(row, None) is not None:
                    self.forget(row)
            if _speaks_for_tree(origin, identity):
                self._ticks_left = min(self._ticks_left, ANSWER_TICKS)

    def _answer(self, asker: str, message: DevicesWanted, sessions: Iterable[MqttSession]) -> None:
        """Name the devices that have connected here since. This takes O(sessions + devices)."""
        # Whatever the clocks say, this node will publish the very same will if such a connection breaks.
        online = {digests.of_both for each in sessions if each.client and (digests := self._digests_of(each))}
        question = _Question(message.asked_ns, self._ticks + UNANSWERED_TICKS, {})
        found = []
        for row, connected_ns, of_name, of_payload, of_both in message.devices:
            if of_both in online or max(self._seen.get(of_name, 0), self._seen.get(of_payload, 0)) > connected_ns:
                found.append(row)
            else:
                question.rows.setdefault(of_name, []).append(row)
                question.rows.setdefault(of_payload, []).append(row)
        self._questions[asker] = question
        if found or (self._tree.is_near(asker) and _speaks_for_tree(self._tree.identity, asker)):
            self._tree.send_to(DevicesFound(asker, message.asked_ns, found), [asker])


def _speaks_for_tree(node: str, asker: str) -> bool:
    """Return whether an answer of `node` shows that `asker` has caught up."""
    return "." not in member_name(asker) or asker.startswith(f"{member_name(node)}.")
