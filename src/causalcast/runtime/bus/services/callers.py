"""`Callers` keeps a client for each service that a bus has recently called, and counts the outcomes of requests."""

import math
from functools import partial
from typing import Final

from causalcast.model import CallError
from causalcast.runtime.bus.services.caller import Caller
from causalcast.runtime.bus.services.carrier import Carrier

MOST_SERVICES: Final = 4096
"""The most services for which a bus keeps a client. An idle client is dropped to make space for a further service."""


class Callers:
    """The service clients of one bus. The bus increments their counters itself, which saves a coroutine per request."""

    def __init__(self, carrier: Carrier) -> None:
        self.requests = 0
        self.errors = 0
        self.timeouts = 0
        self._carrier = carrier
        self._by_topic: dict[str, Caller] = {}

    def caller_for(self, topic: str, timeout: float) -> Caller:
        """Validate the arguments of a request, and return the client for the service `topic`, creating it if needed."""
        if not (isinstance(timeout, (int, float)) and 0 < timeout < math.inf):
            raise ValueError(f"the timeout of a request is a positive and finite number of seconds, not {timeout!r}")
        caller = self._by_topic.get(topic) if isinstance(topic, str) else None
        if caller is None:
            if len(self._by_topic) >= MOST_SERVICES:
                self._stop_idle_caller()
            caller = Caller(self._carrier, topic, on_stop=partial(self._by_topic.pop, topic))
            self._by_topic[topic] = caller
        return caller

    def _stop_idle_caller(self) -> None:
        idle = next((caller for caller in self._by_topic.values() if not caller.requests), None)
        if idle is None:
            raise CallError(
                f"this bus waits for replies in {MOST_SERVICES:,} topics, which is its limit; use fewer topics",
                delivered=False,
            )
        idle.stop()
