"""`Rejoin` carries what a node on a restored disk has accepted over to the node's next identity.

Only another node can tell a restored disk from a restart, so a node that cannot reach its tree serves its clients. When
the tree refuses its journal, the node copies the publications of this run into its file. The command then replaces the
journal and joins as a new node, which broadcasts them again before it accepts a client. Older messages of the journal
are left out, since the tree may have delivered them after the backup was made.

A copy for staging is refused in the same way, and must stay out. So the file records the address at which the tree has
last accepted the node. The journal's own record is not enough, because every start overwrites it.
"""

from collections import deque
from collections.abc import Iterable
from itertools import count

from causalcast import Lost
from causalcast.mqtt import messages
from causalcast.mqtt.records import SavedNode, UnsentBroadcast


class Rejoin:
    """The broadcasts that one node owes its tree, and the address at which it may send them."""

    def __init__(self, node: SavedNode, saved: dict[int, UnsentBroadcast | None]) -> None:
        self._node = node
        self._unsent = deque((row, each) for row, each in saved.items() if each)
        self._new_rows = count(max(saved, default=0) + 1)
        self._changes: dict[int, UnsentBroadcast | None] = {}
        self._first_counters: dict[str, int] = {}
        """By the tree's topic, the counter of this run's first broadcast."""
        self.was_accepted = False
        """Whether the tree has accepted the journal in this run."""

    def take_changes(self) -> dict[int, UnsentBroadcast | None]:
        """Return what has changed since the last call."""
        changes = self._changes
        self._changes = {}
        return changes

    def started(self, recorded: str, address: str) -> None:
        """Note the `address` of this start and the one that the journal had."""
        node = self._node
        if recorded != node.started_at:  # the file is new or of an earlier release, or an operator has confirmed a move
            node.accepted_at = recorded
        node.started_at = address

    def accepted(self) -> bool:
        """Note that the tree has accepted the journal. Returns whether a save is needed."""
        has_moved = not self.is_at_recorded_address
        self.was_accepted = True
        self._node.accepted_at = self._node.started_at
        return has_moved

    @property
    def is_at_recorded_address(self) -> bool:
        """Whether the node runs where the tree has last accepted it."""
        return self._node.accepted_at == self._node.started_at

    def sent(self, topic: str, counter: int) -> None:
        """Note a broadcast of this run."""
        self._first_counters.setdefault(topic, counter)

    def keep(self, losses: Iterable[Lost], identity: str) -> None:
        """Have the next save keep the publications of this run among `losses`, for the successor of `identity`."""
        for lost in losses:
            first = self._first_counters.get(lost.topic)
            is_recent = first is not None and lost.dot.counter >= first and lost.topic != messages.HERE
            if is_recent and isinstance(messages.decode(lost.payload), messages.MqttPublication):
                self._changes[next(self._new_rows)] = UnsentBroadcast(identity, lost.topic, lost.payload)

    def next_unsent(self, identity: str) -> UnsentBroadcast | None:
        """Return the broadcast that the node with this identity must send next, if there is one."""
        return self._unsent[0][1] if self._unsent and self._unsent[0][1].origin != identity else None

    def resent(self, identity: str, payload: bytes) -> None:
        """Note a broadcast of the node, which may come from its journal after a crash. So none is sent twice."""
        if (unsent := self.next_unsent(identity)) is not None and unsent.payload == payload:
            self._changes[self._unsent.popleft()[0]] = None
