"""`RetainedExporter` sends a node's own retained values as far as its present filters and prefix say.

A value records how far it has gone. At each start the node compares that with its settings, and sends the values that
now go farther as a copy, which every node merges. A value gets its new reach only when it is sent, so a restart finds
the rest again. A value whose reach has shrunk is in no further copy from this node, but the others keep what they have.

Cost: O(topics) at a start.
"""

from collections import deque
from collections.abc import Callable

from msgspec.structs import replace

from causalcast.mqtt.copier import COPY_BYTES
from causalcast.mqtt.messages import ALL, MqttPublication, RetainedCopied, TreeAccess
from causalcast.mqtt.reaches import is_farther
from causalcast.mqtt.retained import RetainedMessages


class RetainedExporter:
    """The values that one node has still to send."""

    def __init__(self, retained: RetainedMessages, tree: TreeAccess, reach_of: Callable[[bytes], str]) -> None:
        self._retained = retained
        self._tree = tree
        self._reach_of = reach_of
        self._unsent: deque[MqttPublication] = deque()
        """In causal order, the values that go farther than they have gone."""

    def begin(self) -> int:
        """Compare the node's own values with its settings, and return how many `tick` is to send."""
        for value in self._retained.own():
            reach = self._reach_of(value.topic)
            if is_farther(reach, value.reach):
                self._unsent.append(value)
            elif reach != value.reach:
                self._retained.amend(replace(value, reach=reach))
        return len(self._unsent)

    def tick(self) -> None:
        """Send values while the tree has room. Call this once a second."""
        unsent = self._unsent
        while unsent and self._tree.has_room(ALL):
            reach = self._reach_of(unsent[0].topic)
            taken = []
            size = 0
            while unsent and size < COPY_BYTES and self._reach_of(unsent[0].topic) == reach:
                value = unsent.popleft()
                if self._retained.get(value.topic) is value:  # or a later value has replaced it
                    taken.append(value)
                    size += value.memory
            batch = [replace(value, reach=reach) for value in taken]
            if batch and not self._tree.send(RetainedCopied("", batch, is_last=False), reach):
                unsent.extendleft(reversed(taken))
                return
            for value in batch:
                self._retained.amend(value)
