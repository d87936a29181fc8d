"""A leaving member waits until another member has the causal predecessors of its messages.

This concerns only predecessors whose origins cannot send them any more.

For example, tokyo's last message reaches only paris before tokyo dies, and paris answers it and leaves. London's link
acknowledges the answer, but london cannot deliver it. It fetches the cause from paris a second or two later. If paris
had closed by then, both messages would be lost.

A phantom shows only what an application has consumed. So the leaving member also asks what is delivered, and a slow
consumer does not delay it. Nothing is asked or waited for while all origins are reachable. The departure role calls
this module.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.runtime.hosts.tcb.fork_detector import ForkDetector
from causalcast.runtime.limits import HANDOVER_QUESTION_S
from causalcast.support.waiting import SLOW_POLL_S

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


async def wait_for_handover(host: MemberCore, forks: ForkDetector, absent: Callable[[], Collection[ProcessId]]) -> None:
    """Wait until no peer is left, or one has all messages consumed here whose senders are `absent` or have left."""
    protocol = host.protocol
    turns = itertools.count()
    while host.membership.is_member and protocol.present():
        reachable = set(protocol.present()).difference(absent())
        sending = {host.name, *reachable}
        lacking = {name: protocol.unacknowledged_dots(name, without=sending) for name in sorted(reachable)}
        if not all(lacking.values()):
            return
        if lacking:
            name = list(lacking)[next(turns) % len(lacking)]
            delivered = await forks.delivered_at(name, HANDOVER_QUESTION_S)
            if all(delivered.get(column, 0) >= counter for column, counter in lacking[name].items()):
                return
        await asyncio.sleep(SLOW_POLL_S)
