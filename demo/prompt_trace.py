"""The members of `demo.gossip` and `demo.pubsub` may be killed, so they write their trace at once."""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.trace import JsonLinesWriter

if TYPE_CHECKING:
    from causalcast.trace import TraceEvent


class PromptTrace(JsonLinesWriter):
    """Every row is where it is kept before anything that follows from it leaves the process: it may be killed."""

    def write(self, event: TraceEvent) -> None:
        super().write(event)
        self.flush()
