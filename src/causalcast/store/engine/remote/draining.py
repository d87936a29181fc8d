"""This module lets the requests that are under way between sites end before a site does.

A home pops an element a round trip before the client has it. A site that just closed its clients would therefore lose
the jobs that are under way, and at every deploy.
"""

import contextlib
import math
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from causalcast.store.engine.client import Client
from causalcast.support.waiting import QUICK_POLL_S, poll_until

QUIET_S: Final = 0.25
"""A worker that has sent no request for so long is taken to have recorded the job that it has popped."""
WORKERS_S: Final = 2.0
"""How long an ending site waits for its workers to become quiet."""
LAST_ANSWERS_S: Final = 4.0
"""How long it then waits for the last pipelines of its clients, and for the last answers of other sites."""


class Draining:
    """Counts the requests that this site's clients have at other sites, and those that it runs as a holder."""

    def __init__(self) -> None:
        self.begun = False
        """The site is ending. From now on, blocking pops on the keys of homes stay blocked, and guests are turned
        away."""
        self._under_way = 0
        self._last_answer = -math.inf

    @contextlib.contextmanager
    def request(self) -> Iterator[None]:
        """Return a block during which a request counts as under way."""
        self._under_way += 1
        try:
            yield
        finally:
            self._under_way -= 1
            self._last_answer = time.monotonic()

    async def run(
        self, clients: Mapping[int, Client], dismiss_guests: Callable[[], None], pause_writes: Callable[[], None]
    ) -> None:
        """Let workers finish without giving them new jobs, dismiss all clients, and wait for the last answers.

        Writes are paused only when the clients have gone, since a pause would stop a pipeline in its middle.
        """
        self.begun = True
        dismiss_guests()
        await self._until_quiet(QUIET_S, time.monotonic() + WORKERS_S)
        for client in list(clients.values()):
            client.dismiss(within_s=LAST_ANSWERS_S - QUIET_S)
        deadline = time.monotonic() + LAST_ANSWERS_S
        await poll_until(lambda: not clients, every_s=QUICK_POLL_S, deadline=deadline)
        pause_writes()
        await self._until_quiet(0, deadline)

    async def _until_quiet(self, seconds: float, deadline: float) -> None:
        def is_quiet() -> bool:
            return not self._under_way and time.monotonic() >= self._last_answer + seconds

        await poll_until(is_quiet, every_s=QUICK_POLL_S, deadline=deadline)
