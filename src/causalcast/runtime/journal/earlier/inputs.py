"""What the replay of a journal needs only for the inputs and tallies of earlier releases."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from causalcast.model import StateTransferError
from causalcast.protocols.locamu.shape import LABELLED

if TYPE_CHECKING:
    from causalcast.model import ProcessId


class GivenStates:
    """The results of `give_state` that 0.1.0 recorded as `Given`, because it sent them inside the protocol."""

    def __init__(self) -> None:
        self._states: deque[bytes | None] = deque()

    def add(self, state: bytes | None) -> None:
        """Note a result that the process will ask for during the next input. `None` stands for a failure."""
        self._states.append(state)

    def take(self, name: ProcessId) -> bytes | None:
        """Return the next result of the member `name`, if there is one. Raises `StateTransferError` as it did."""
        if not self._states:
            return None
        state = self._states.popleft()
        if state is None:
            raise StateTransferError(f"{name} could not give its state")
        return state


def without_label(dot: tuple[str, int] | None) -> tuple[str, int] | None:
    """Return a dot as this release has it. Up to 0.8.0, a tree delivers a label as a part of the origin."""
    return dot and (dot[0].partition(LABELLED)[0], dot[1])
