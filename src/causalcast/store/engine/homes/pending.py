"""The requests of this site that wait for a home's answer."""

import asyncio
from typing import NamedTuple

from causalcast import Tag
from causalcast.store.data.operations import Forward, ForwardAnswer
from causalcast.store.engine.homes.mixed_pipelines import HoldingRequests


class PendingRequest(NamedTuple):
    """A request that has been sent."""

    request: Forward
    future: asyncio.Future[tuple[ForwardAnswer, int] | None]
    """Gets the answer with the home's time, or `None` once the request can never run."""


class PendingRequests:
    """Joins the task that has sent a request with the step in which the answer arrives."""

    def __init__(self) -> None:
        self.by_number: dict[int, PendingRequest] = {}
        self.holding = HoldingRequests()
        self.last_tag: Tag | None = None
        """The tag of the last message about homes. A site that has that message has the effects of all answers."""

    def answered(self, answer: ForwardAnswer, wall_ms: int) -> None:
        """Hand an answer to its request, if that still waits. `wall_ms` is the time of the home."""
        asked = self.by_number.get(answer.number)
        if asked and not asked.future.done():
            asked.future.set_result((answer, wall_ms))
