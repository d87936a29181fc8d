"""`RetainedCopier` gets the retained messages for a node that is new or has had a gap, and sends them to such nodes.

The node asks, takes the first offer, and gets a copy of the values for all nodes from that node alone. The tree keeps
broadcasts through outages, so only a copy whose source stops needs another attempt. Every node merges every copy that
passes. A source that lacks values itself is a last resort: two new nodes must not satisfy each other.

No single node has all values that go up. So the nodes below an asker each send theirs, without an offer.

A node with a prefix has only a part of the values, so it makes no offer. If an asker has found no source nearby, as the
replaced root of sites that all have prefixes, each such node sends its part.
"""

from collections import deque
from typing import Final

from causalcast import member_name
from causalcast.mqtt.messages import (
    ALL,
    UP,
    NodeMessage,
    RetainedCopied,
    RetainedOffered,
    RetainedOrdered,
    RetainedWanted,
    TreeAccess,
)
from causalcast.mqtt.records import SavedNode
from causalcast.mqtt.retained import RetainedMessages

ASK_ALL_S: Final = 5
"""If no near node has offered retained messages after so long, all nodes are asked."""
STALLED_COPY_S: Final = 60
"""A copy of which nothing has come for so long is begun anew."""
COPY_BYTES: Final = 256 * 1024
"""About the size of one broadcast of a copy."""


class RetainedCopier:
    """Both sides of the exchange at one node. What must survive a restart is in `node`."""

    def __init__(self, retained: RetainedMessages, tree: TreeAccess, node: SavedNode) -> None:
        self._retained = retained
        self._tree = tree
        self._node = node
        self._source = ""
        self._is_source_whole = False
        self._waited_s = 0
        self._unsent: dict[str, deque[bytes]] = {}
        """By asker, or `UP` for the ancestors, the topics that are left of its copy."""

    def begin(self) -> None:
        """Ask for a copy, from the next `tick` on."""
        self._node.lacks_retained = True
        self._source = ""
        self._is_source_whole = False
        self._waited_s = 0

    def owe_ancestors(self) -> None:
        """Send the values that go up, from the next `tick` on."""
        self._node.owes_retained = "." in self._tree.identity
        self._unsent.pop(UP, None)

    def tick(self) -> None:
        """Go on with asking and sending. Call this once a second."""
        if self._node.owes_retained and UP not in self._unsent:
            self._unsent[UP] = deque(self._retained.topics(UP))
        self._send_copies()
        if not self._node.lacks_retained:
            return
        is_due = not self._source and self._waited_s in (0, ASK_ALL_S)
        if not is_due or self._tree.send(RetainedWanted(self._waited_s > 0, self._node.prefix)):
            self._waited_s += 1
        if self._source and self._waited_s > STALLED_COPY_S:
            self.begin()

    def receive(self, origin: str, message: NodeMessage) -> None:
        """Act on a message of another node. The caller merges the publications of a copy."""
        tree = self._tree
        lacks = self._node.lacks_retained
        match message:
            case RetainedWanted(of_all) if (of_all or tree.is_near(origin)) and not self._node.prefix:
                if not lacks or (of_all and self._retained.topics(ALL)):
                    tree.send(RetainedOffered(origin, is_whole=not lacks))
            case RetainedOffered(tree.identity, is_whole) if lacks and not self._is_source_whole:
                if is_whole or not self._source:
                    tree.send(RetainedOrdered(origin, self._node.prefix))
                    self._source = origin
                    self._is_source_whole = is_whole
                    self._waited_s = 0
            case RetainedOrdered(tree.identity, prefix):
                self._unsent[origin] = deque(each for each in self._retained.topics(ALL) if each.startswith(prefix))
                self._send_copies()
            case RetainedCopied(tree.identity, _, is_last) if origin == self._source:
                self._waited_s = ASK_ALL_S + 1 if is_last else 0
                if is_last:
                    self._source = ""
                    self._node.lacks_retained = not self._is_source_whole

    def note(self, origin: str, message: NodeMessage) -> None:
        """Remember a request that gets no offer. Unlike `receive` this sends nothing, so a restart repeats it."""
        if not isinstance(message, RetainedWanted):
            return
        prefix = self._node.prefix
        if not message.of_all:
            if self._tree.identity.startswith(f"{member_name(origin)}."):
                self.owe_ancestors()
        elif prefix and (prefix.startswith(message.prefix) or message.prefix.startswith(prefix)):
            self._unsent[origin] = deque(self._retained.topics(ALL))

    def _send_copies(self) -> None:
        while self._unsent and self._tree.has_room(ALL):
            asker, topics = next(iter(self._unsent.items()))
            reach = UP if asker == UP else ALL
            batch = []
            size = 0
            while topics and size < COPY_BYTES:
                if (publication := self._retained.get(topics.popleft())) is not None and publication.reach == reach:
                    batch.append(publication)
                    size += publication.memory
            is_needless = reach == UP and not batch
            is_sent = is_needless or self._tree.send(RetainedCopied(asker, batch, is_last=not topics), reach)
            # After a failure the copy begins anew: an asker gets no last part, and the ancestors are still owed.
            if not is_sent or not topics:
                del self._unsent[asker]
                if reach == UP:
                    self._node.owes_retained = not is_sent
