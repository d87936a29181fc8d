"""`Mismatches` records the dialled addresses at which a member runs with another secret or TLS setting.

Such a member is running, not absent. A bus that bootstrapped a second group beside it would miss its messages without
reporting a gap, for example in the middle of a rolling restart that turns TLS on.
"""

import asyncio
from typing import Final

from causalcast.runtime.limits import HANDSHAKE_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.channel import SAME_SECRET
from causalcast.runtime.transport.dialling import Candidate, connect
from causalcast.runtime.transport.frames import CLOSE, HEADER, REFUSED, SAME_TLS, TLS_HANDSHAKE

MISMATCHES: Final = 16
"""The most peer addresses to record as having another secret or TLS setting.

One such address keeps a bus from bootstrapping a group.
"""


class Mismatches:
    """The addresses whose latest dial has failed because the member there has another secret or TLS setting."""

    def __init__(self) -> None:
        self._reasons: dict[Address, str] = {}

    def note(self, address: Address, failure: str) -> None:
        """Record the outcome of a dial. `failure` is empty unless a member has refused it."""
        self._reasons.pop(address, None)
        # All refusals share one close code, so only the text of the reason tells the cause.
        if failure.endswith((SAME_SECRET, SAME_TLS)) and len(self._reasons) < MISMATCHES:
            self._reasons[address] = failure if str(address) in failure else f"{address}: {failure}"

    @property
    def first(self) -> str:
        """One address with a wrong secret or TLS setting, and the reason, as text; empty if there is none."""
        return next(iter(self._reasons.values()), "")


async def is_member_without_tls(candidate: Candidate) -> bool:
    """Return whether the listener that has answered a TLS handshake in plaintext is a member, and no other service.

    TLS does not show the bytes that it could not read. So this begins a handshake again, and reads the refusal itself.
    """
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            reader, writer = await asyncio.open_connection(sock=await connect([candidate], HANDSHAKE_S))
            try:
                # Pad the test request with newlines. An unrelated service such as a web server answers only a whole
                # line, and would otherwise delay the member's start until the timeout.
                writer.write(TLS_HANDSHAKE.ljust(HEADER.size, b"\n"))
                _, kind, code = HEADER.unpack(await reader.readexactly(HEADER.size))
            finally:
                writer.transport.abort()
    except OSError, asyncio.IncompleteReadError:
        return False
    return (kind, code) == (CLOSE, REFUSED)
