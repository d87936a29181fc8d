"""This module paces the passes that drop the metadata of stable writes, which is called *settling* a key."""

import time
from typing import Final

from causalcast.store.config import Config
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.databases import Databases

KEYS_PER_TURN: Final = 500
"""The keys that are settled, or looked at for expiry, in one turn of the event loop."""
SETTLE_REST_FACTOR: Final = 20
MAX_SETTLE_REST_S: Final = 2.0
"""A pass over the unsettled keys is followed by a rest so many times as long, up to this. Otherwise a busy counter
would be made compact and expanded again for each increment."""
NEARLY_FULL: Final = 0.8
"""Above this share of `maxmemory` there is no rest, since settling frees memory."""


class Settling:
    """The passes of one site over its unsettled keys."""

    def __init__(self, replica: SiteReplica, config: Config, databases: Databases) -> None:
        self._replica = replica
        self._config = config
        self._databases = databases
        self.next_pass = 0.0
        """When the present rest ends, by the monotonic clock."""
        self._pass_took = 0.0

    def step(self) -> bool:
        """Go on with the pass, unless it rests; returns whether more keys are due. No batch may be open."""
        began = time.monotonic()
        is_nearly_full = 0 < NEARLY_FULL * self._config.maxmemory < self._databases.used_memory
        if began < self.next_pass and not is_nearly_full:
            return False
        more = self._replica.settle(KEYS_PER_TURN)
        now = time.monotonic()
        if not self._replica.settles_large_key:  # its timestamps would only pile up during a rest
            self._pass_took += now - began
        if not more:
            self.next_pass = now + min(SETTLE_REST_FACTOR * self._pass_took, MAX_SETTLE_REST_S)
            self._pass_took = 0.0
        return more
