"""Which members hold (replicate) each topic, according to the `HoldDot`s that one process has delivered.

Each member writes only its own *role* in a topic, so the table needs no agreement. A topic stays in the table when its
last holder has gone: only a topic that nobody has ever held may be begun without asking anybody. Source: ours.
"""

from collections.abc import Callable

from causalcast.model import ProcessId, TopicError
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.members import MemberTable
from causalcast.protocols.tcb.wire.messages import DotNode, HoldDot, MakeChange
from causalcast.protocols.topics import MAX_TOPIC_BYTES, TOPICS

NONE, COMING, HOLDING, GOING = range(4)
"""A member's possible roles in replicating a topic: none, acquiring its state, holding it, and releasing it.

Payloads go to all roles but `NONE`. `HOLDING` and `GOING` have the topic's state.
"""


class Holders:
    """Each member's role in replicating each topic, and the rules to change the local role. `NONE` is not stored."""

    __slots__ = ("_emit", "_ledger", "_members", "_said", "roles")

    def __init__(self, members: MemberTable, ledger: DotLedger, emit: Callable[[MakeChange], DotNode]) -> None:
        self._members = members
        self._ledger = ledger
        self._emit = emit
        self.roles: dict[str, dict[ProcessId, int]] = {}
        """Each member's role in replicating each topic.

        An entry for the empty topic only marks multicast as enabled.
        """
        self._said: dict[str, int] = {}
        """For each topic that this process is about to stop replicating, the counter of the announcing dot."""

    def check(self, topic: str) -> None:
        """Raise `TopicError` unless `topic` is a valid name for a replicated topic, within the limit on topics."""
        if not topic.isprintable() or not 0 < len(topic.encode()) < MAX_TOPIC_BYTES:
            raise TopicError(f"{topic!r} cannot be held: use 1 to {MAX_TOPIC_BYTES - 1} bytes of printable UTF-8")
        if topic not in self.roles and len(self.roles) > TOPICS:
            raise TopicError(f"{topic!r} would be held topic number {TOPICS + 1:,}: a group has at most {TOPICS:,}")

    def say(self, topic: str, role: int) -> None:
        """Broadcast that this process has `role` in the replication of `topic` from now on."""
        name = self._members.name
        node = self._emit(lambda counter, context: HoldDot(name, counter, context, topic, role))
        self._said.pop(topic, None)
        if role == GOING:
            self._said[topic] = node.counter

    def delivered(self, dot: HoldDot) -> None:
        """Record the role in a topic's replication that a member has announced."""
        roles = self.roles.setdefault(dot.topic, {})
        roles.pop(dot.origin, None)
        if dot.role != NONE:
            roles[dot.origin] = dot.role

    def drop_gone(self) -> None:
        """Remove the members that have left or are evicted from the table of each topic's replicas."""
        for name in self._members.gone:
            for roles in self.roles.values():
                roles.pop(name, None)

    def role(self, topic: str, name: ProcessId = "") -> int:
        """Return the role of the member `name`, by default this process, in the replication of `topic`."""
        return self.roles.get(topic, {}).get(name or self._members.name, NONE)

    def of(self, topic: str) -> list[ProcessId]:
        """The members that have the state of `topic`, in order of name."""
        return sorted(name for name, role in self.roles.get(topic, {}).items() if role >= HOLDING)

    def heirs(self, topic: str, role: int = HOLDING) -> list[ProcessId]:
        """The other members, except any being evicted, whose replica of `topic` is in the stage `role`."""
        listens_to = self._members.listens_to
        return [name for name, its in self.roles.get(topic, {}).items() if its == role and listens_to(name)]

    def is_handed_over(self, topic: str) -> bool:
        """Whether another holder (replica) has consumed the dot by which this process announced that it drops `topic`.

        That holder has all that this process had, and knows of the dot if it wants to release the topic itself.
        """
        ledger = self._ledger
        counter = self._said.get(topic)
        return counter is not None and any(ledger.has_taken_change(name, counter) for name in self.heirs(topic))

    def is_orphaned(self, topic: str) -> bool:
        """Whether this process may restart `topic` empty, because all members know that no replica is left.

        Of the members that wait for the topic's state, only the one with the lowest name may.

        A member that has copied the state from the last holder says so before it learns that this holder has gone. So
        once all changes are stable, no such copy can be unknown here.
        """
        members = self._members
        is_first_in_line = self.role(topic) == COMING and min(self.roles[topic]) == members.name
        if not is_first_in_line or self.of(topic):
            return False
        return not members.evicting and not self._ledger.unstable_changes()

    def snapshot(self) -> tuple[dict[str, dict[ProcessId, int]], dict[str, int]]:
        """Return for a snapshot the table of each topic's replicas, and the topics that this process is dropping."""
        return self.roles, self._said

    def restore(self, roles: dict[str, dict[ProcessId, int]], said: dict[str, int]) -> None:
        """Restore the table of each topic's replicas from a snapshot, or from the state transfer to this joiner."""
        self.roles = {topic: dict(each) for topic, each in roles.items()}
        self._said = said
