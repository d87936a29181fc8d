"""`DeletionRepeater` sends a deletion again behind the retained value that it has beaten.

A node remembers only `DELETIONS` deletions. So an older value that a long partition has held up could return there. The
value's own node gets the deletion in any case, and repeats it. That copy follows the value to every node. The node
cannot tell whether the two were concurrent, so it repeats each deletion of its own values by another node.

Cost: one broadcast for all such deletions of a round. Both tables have at most an entry for each retained topic.
"""

from msgspec.structs import replace

from causalcast.mqtt.copier import COPY_BYTES
from causalcast.mqtt.messages import ALL, HERE, UP, MqttPublication, RetainedCopied, TreeAccess
from causalcast.mqtt.reaches import is_farther


class DeletionRepeater:
    """The deletions that one node has still to repeat."""

    def __init__(self, tree: TreeAccess) -> None:
        self._tree = tree
        self._replaced: dict[bytes, str] = {}
        """By topic, the reach of an own value that another node's value has replaced. It may be on its way too."""
        self._unsent: dict[str, dict[bytes, MqttPublication]] = {ALL: {}, UP: {}}
        """By reach and topic, the deletions."""

    def note(self, known: MqttPublication | None, winner: MqttPublication) -> None:
        """Take note that `winner` replaces `known` among the retained messages."""
        reach = self._replaced.pop(winner.topic, HERE)
        if known is not None and known.is_own and known.payload:
            reach = known.reach
        if winner.is_own or HERE in (reach, winner.reach):
            return
        if winner.payload:
            self._replaced[winner.topic] = reach
        else:
            reach = winner.reach if is_farther(reach, winner.reach) else reach
            self._unsent[reach][winner.topic] = replace(winner, reach=reach, client="", packet_id=0, user=None)

    def flush(self) -> None:
        """Send the deletions that are due. What cannot be written down stays due."""
        for reach, unsent in self._unsent.items():
            while unsent:
                batch = []
                size = 0
                for deletion in unsent.values():
                    batch.append(deletion)
                    size += deletion.memory
                    if size >= COPY_BYTES:
                        break
                if not self._tree.send(RetainedCopied("", batch, is_last=False), reach):
                    return
                for deletion in batch:
                    del unsent[deletion.topic]
