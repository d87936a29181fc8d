"""`IncidentLog` counts what goes wrong at a broker, and logs it at a bounded rate."""

import logging
from collections import Counter
from typing import Final

logger = logging.getLogger("causalcast")

LINES_PER_TICK: Final = 10
"""The most lines that are logged in a second for one kind of incident. One more line counts the rest."""
LINES_PER_CLIENT: Final = 3
"""The most lines about one client in `CLIENT_TICKS`. Two devices with one client id throw each other out for months."""
CLIENT_TICKS: Final = 600


class IncidentLog:
    """The incidents of one node. It remembers at most `LINES_PER_TICK` * `CLIENT_TICKS` clients for each kind."""

    def __init__(self, node: str) -> None:
        self.counts = Counter[str]()
        """By kind, how often `report` was called."""
        self._node = node
        self._lines = Counter[str]()
        """By kind, the lines that were due in this tick."""
        self._by_client = Counter[tuple[str, str]]()
        """By kind and client, the incidents of this period, from the first that was logged."""
        self._ticks = 0

    def report(self, kind: str, text: str, client: str = "") -> None:
        """Count an incident, and log it unless there were too many of its kind, or of its kind and `client`."""
        self.counts[kind] += 1
        if self._by_client[kind, client] >= LINES_PER_CLIENT:
            self._by_client[kind, client] += 1
            return
        self._lines[kind] += 1
        if self._lines[kind] <= LINES_PER_TICK:
            logger.warning("%s: MQTT: %s", self._node, text)
            if client:
                self._by_client[kind, client] += 1

    def tick(self) -> None:
        """Log how many lines were left out. Call this once a second."""
        for kind, count in self._lines.items():
            if count > LINES_PER_TICK:
                logger.warning("%s: MQTT: and %d more (%s)", self._node, count - LINES_PER_TICK, kind)
        self._lines.clear()
        self._ticks += 1
        if self._ticks % CLIENT_TICKS:
            return
        for (kind, client), count in self._by_client.most_common(LINES_PER_TICK):
            if count > LINES_PER_CLIENT:
                logger.warning("%s: MQTT: and %d more (%s of %r)", self._node, count - LINES_PER_CLIENT, kind, client)
        self._by_client.clear()
