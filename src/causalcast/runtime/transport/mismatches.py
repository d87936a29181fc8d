"""`Mismatches` has the dialled addresses at which a member runs with another secret, or another use of TLS.

Such a member is not absent. A bus that bootstrapped a group beside it would miss its messages without a gap, as it
would in the middle of a rolling restart that turns TLS on.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.runtime.transport.channel import SAME_SECRET
from causalcast.runtime.transport.frames import SAME_TLS

if TYPE_CHECKING:
    from causalcast.runtime.transport.address import Address

MISMATCHES: Final = 16
"""So many addresses are remembered. One is enough to keep a bus from bootstrapping."""


class Mismatches:
    """The addresses whose latest dial has failed for one of these reasons."""

    def __init__(self) -> None:
        self._reasons: dict[Address, str] = {}

    def note(self, address: Address, failure: str) -> None:
        """Record the outcome of a dial. `failure` is empty if the peer has said hello."""
        self._reasons.pop(address, None)
        # A close frame has the same code for any refusal, so only its text tells the cause.
        if failure.endswith((SAME_SECRET, SAME_TLS)) and len(self._reasons) < MISMATCHES:
            self._reasons[address] = failure if str(address) in failure else f"{address}: {failure}"

    @property
    def first(self) -> str:
        """The address and the reason of one mismatch; empty if there is none."""
        return next(iter(self._reasons.values()), "")
