"""This module sends TCB's multicasts, and has the application open the sealed payloads that events wait for.

`Group` and `Applier` call it. A multicast is in the journal before the protocol sees it, and shares the send window
with broadcasts. The module `holding` manages which member holds which topic.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from causalcast.model import ProcessId, Tag
from causalcast.runtime.journal import inputs

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class TCBMulticast:
    """Sends and receives a TCB member's multicasts, which are messages whose payload only some members get."""

    def __init__(self, host: TCBHost) -> None:
        self._host = host

    @property
    def is_on(self) -> bool:
        return self._host.protocol.multicast.is_on

    def send(self, payload: bytes, topic: str, to: tuple[ProcessId, ...], sealed: bytes = b"") -> Tag:
        host = self._host
        host.grants.end()
        if host.storage.recorder is not None:
            host.storage.recorder.write_ahead(inputs.MulticastInput(payload, topic, to, time.time_ns(), sealed))
        tag = host.protocol.multicast.send(payload, topic, to, sealed)
        if host.inbox.queue:
            host.inbox.on_arrival()
        host.flow.spend()
        return tag

    def unseal(self) -> None:
        host = self._host
        multicast = host.protocol.multicast
        unseal = host.settings.store.unseal
        opened = [
            (origin, counter, payload)
            for origin, counter, sealed in multicast.sealed_payloads()
            if unseal is not None and (payload := unseal(sealed)) is not None
        ]
        host.perform(inputs.Unsealed(opened))

    @property
    def awaits_unsealing(self) -> bool:
        host = self._host
        return host.protocol.multicast.awaits_unsealing and not host.membership.has_ended
