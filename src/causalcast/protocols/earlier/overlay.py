"""The rules of Plumtree and CPTCast before 0.10.0. Only schedules need them, since an overlay replays no inputs.

They differ only with `printed=true`, where these releases departed from the published pseudocode.
"""

from typing import override

from causalcast.model import ProcessId
from causalcast.protocols.earlier.subclasses import Earlier, follow
from causalcast.protocols.overlay.cptcast import CPTCast
from causalcast.protocols.overlay.history.identity import MessageId, identity
from causalcast.protocols.overlay.plumtree import Plumtree
from causalcast.protocols.port import BroadcastMessage
from causalcast.protocols.releases import Release
from causalcast.protocols.stacks import StackProcess


class EarlierPlumtree(Plumtree, Earlier):
    """Plumtree before 0.10.0, in which a duplicate message prunes a link only if it is an eager (tree) link."""

    __slots__ = ()
    before = (0, 10)

    @override
    def _gossip(self, sender: ProcessId, message: BroadcastMessage) -> None:
        if self._pruning is not None or sender in self._eager or identity(message) not in self._seen:
            super()._gossip(sender, message)


class EarlierCPTCast(CPTCast, Earlier):
    """CPTCast before 0.10.0, in which a duplicate message prunes a link only if it is an eager (tree) link.

    An eager link also sends its queued messages with their payloads.
    """

    __slots__ = ()
    before = (0, 10)

    @override
    def _again(self, sender: ProcessId, name: MessageId) -> None:
        if self._pruning is not None or sender not in self._lazy:
            super()._again(sender, name)

    @override
    def _has(self, sender: ProcessId, name: MessageId) -> None:
        queue = self._waiting.get(sender)
        if queue and next(iter(queue)) == name:
            self._dequeue(sender, queue, (name,))
            self._release(sender, queue, as_payloads=sender not in self._lazy)
        else:
            super()._has(sender, name)


def change_rules(process: StackProcess, release: Release) -> None:
    """Have `process` follow the rules of `release`, if it runs Plumtree or CPTCast."""
    follow(process.dissemination, EarlierPlumtree, release)
    follow(process.dissemination, EarlierCPTCast, release)
