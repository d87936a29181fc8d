"""A process without a state claims its name by probing all peers. Each gives one of three answers.

* `CROSSED`: the name is new. If nobody says otherwise, the process is a founder.
* `EARLY`: the holder of the name may be alive. One such answer makes the process wait.
* `VACANT`: the holder is silent or gone. The process takes a later epoch than any answer names.
"""

from __future__ import annotations

import secrets
import time
from typing import TYPE_CHECKING, Final

from causalcast.protocols.pubsub.incarnations import SUFFIX_BITS
from causalcast.runtime.transport.frames import EARLY, VACANT, LinkError

if TYPE_CHECKING:
    from causalcast.model import ProcessId

_LATEST_SECOND: Final = 2**32 - 2**24
"""A clock that is far ahead must leave room for later epochs within 64 bits."""


def vacancy(name: ProcessId, epoch: int) -> LinkError:
    """Return the answer that lets a process succeed the incarnation of `name` that has `epoch`."""
    return LinkError(f"the name {name} was used, and is free", VACANT + (epoch >> SUFFIX_BITS))


class Claim:
    """The answers that a starting process has got."""

    def __init__(self) -> None:
        self.is_name_used = False
        self._answers: dict[ProcessId, LinkError] = {}
        self._former_second = -1

    def answered(self, peer: ProcessId, answer: LinkError) -> None:
        """Record the latest answer of `peer`."""
        self._answers[peer] = answer
        self.is_name_used |= answer.code == EARLY or answer.code >= VACANT
        self._former_second = max(self._former_second, answer.code - VACANT)

    @property
    def objection(self) -> str:
        """Why the process cannot have the name now. Empty if it can."""
        for answer in self._answers.values():
            if answer.code == EARLY:
                return answer.reason
        if self.is_name_used and self._former_second < 0:
            return "its name was used before, and no member answers: check the addresses in peers"
        return ""

    def new_epoch(self) -> int:
        """Return an epoch that is later than all that the answers name."""
        second = max(min(int(time.time()), _LATEST_SECOND), self._former_second + 1)
        return second << SUFFIX_BITS | secrets.randbits(SUFFIX_BITS) | 1
