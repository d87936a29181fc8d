"""`PrefixDirectory` gives each publication for all nodes the label that keeps it from the sites of other prefixes.

The tree sends a label only to the nodes whose prefix begins with it, or is its beginning (see `locamu.labels`).
A publication's label is the shortest beginning of its topic that no known prefix continues:

| Known prefixes | Topic | Label | Sites that are sent it |
|---|---|---|---|
| `oslo/`, `rome/` | `oslo/lamp` | `oslo/` | Oslo |
| `oslo/`, `rome/` | `riga/lamp` | `ri` | none, or a new one with `riga/` or `rimini/` |
| none | any | none | all |

Any beginning of a topic reaches every site that wants the topic. So a directory that is out of date loses nothing: it
only sends a message too far. At each start and after a gap, a node tells its own prefix and asks for the others.

Cost: O(length of a prefix) for each publication. There are at most 256 labels for each byte of the known prefixes.
"""

from functools import lru_cache
from itertools import groupby
from typing import Final
from urllib.parse import quote_from_bytes

from causalcast import member_name
from causalcast.mqtt.messages import (
    ALL,
    LABELLED,
    MqttPublication,
    NodeMessage,
    PrefixesTold,
    RetainedCopied,
    TreeAccess,
)
from causalcast.mqtt.records import SavedNode

PREFIXES: Final = 10_000
"""The most prefixes that a node remembers. Beyond it, it forgets the one that it was told first."""
LABEL_BYTES: Final = 250
"""A longer label is cut, so that it fits a topic of the tree."""
FIRST_ANSWER_TICKS: Final = 3
"""For at most so many ticks, a new node without a prefix holds back publications for all until it is told prefixes."""
_IN_NO_TOPIC: Final = b"\0"


def interest_of(prefix: bytes) -> str:
    """Return a prefix as the tree compares it with labels. If one prefix begins with another, so do the results."""
    return quote_from_bytes(prefix)


@lru_cache(PREFIXES)
def _topic_with(label: bytes) -> str:
    return LABELLED + interest_of(label)[:LABEL_BYTES] if label else ALL


def concerns(source: str, prefix: bytes) -> bool:
    """Return whether a site with `prefix` is sent all messages of `source`, an origin followed by the tree's topic."""
    if not prefix:
        return True
    label = source.partition(LABELLED)[2]
    interest = interest_of(prefix)
    return label.startswith(interest) or interest.startswith(label)


class PrefixDirectory:
    """The prefixes that one node knows. What must survive a restart is in `node`."""

    def __init__(self, tree: TreeAccess, node: SavedNode) -> None:
        self.waits_ticks = 0
        """What is left of `FIRST_ANSWER_TICKS`."""
        self._tree = tree
        self._node = node
        self._beginnings: set[bytes] = set()
        """All that a known prefix continues."""
        self._owes_question = False
        self._owes_answer = False
        self._index([*node.prefixes, node.prefix])

    def _index(self, prefixes: list[bytes]) -> None:
        self._beginnings.update(prefix[:end] for prefix in prefixes for end in range(len(prefix)))

    def _learn(self, prefixes: list[bytes]) -> None:
        node = self._node
        known = [*dict.fromkeys((*node.prefixes, *prefixes))]
        node.prefixes = known[-PREFIXES:]
        if len(known) > PREFIXES:
            self._beginnings.clear()
            self._index([*node.prefixes, node.prefix])
        else:
            self._index(prefixes)

    def begin(self) -> None:
        """Tell this node's prefix and ask for the others, with the next `flush`."""
        self._index([self._node.prefix])
        self._owes_question = True

    def receive(self, origin: str, message: PrefixesTold) -> None:
        """Learn the prefixes of another node's message. The next `flush` answers it, if that is this node's task."""
        self._learn(message.prefixes)
        if message.is_whole:
            self.waits_ticks = 0
        if not message.asks:
            return
        if self._node.prefix:
            self._owes_answer = True
        elif not message.prefixes and self._tree.is_near(origin):
            # Sites may be off, so others speak for them. A parent also says that it knows none, which ends the wait.
            is_parent = member_name(origin).rpartition(".")[0] == member_name(self._tree.identity)
            self._owes_answer |= is_parent or bool(self._node.prefixes)

    def flush(self) -> None:
        """Send the question and the answer that are due. What cannot be written down stays due."""
        prefix = self._node.prefix
        if self._owes_question:
            question = PrefixesTold([prefix] if prefix else [], asks=True)
            self._owes_question = not self._tree.send(question, _topic_with(prefix))
        if self._owes_answer:
            known = [prefix] if prefix else self._node.prefixes
            topic = _topic_with(prefix or _IN_NO_TOPIC) if known else ALL
            self._owes_answer = not self._tree.send(PrefixesTold(known, is_whole=not prefix), topic)

    def tick(self) -> None:
        """Send what is due, and shorten the wait of a new node. Call this once a second."""
        self.flush()
        self.waits_ticks = max(self.waits_ticks - 1, 0)

    def _topic_of(self, publication: MqttPublication) -> str:
        topic = publication.topic + _IN_NO_TOPIC
        end = 0
        while end < len(topic) and topic[:end] in self._beginnings:
            end += 1
        return _topic_with(topic[:end])

    def parts_of(self, message: NodeMessage) -> list[tuple[NodeMessage, str]]:
        """Return the broadcasts for a message to all nodes, each with the tree's topic. It has its prefix already."""
        if self._beginnings and isinstance(message, MqttPublication):
            return [(message, self._topic_of(message))]
        if not (self._beginnings and isinstance(message, RetainedCopied)):
            return [(message, ALL)]
        runs = groupby(message.publications, self._topic_of)
        parts: list[tuple[NodeMessage, str]] = [(RetainedCopied("", [*run], False), topic) for topic, run in runs]
        if message.asker:
            # The end of the copy has no publications, and so no label.
            parts.append((RetainedCopied(message.asker, [], message.is_last), ALL))
        return parts
