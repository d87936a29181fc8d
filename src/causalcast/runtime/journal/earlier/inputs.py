"""Helpers that a journal's replay needs only for the records of earlier releases."""

from collections import deque

from causalcast.model import ProcessId, StateTransferError
from causalcast.protocols.locamu.shape import LABELLED


class GivenStates:
    """The snapshots of the application's state that release 0.1.0 sent to joiners and logged as `Given` records."""

    def __init__(self) -> None:
        self._states: deque[bytes | None] = deque()

    def add(self, state: bytes | None) -> None:
        """Queue a logged application state, which the protocol requests while the next input is replayed.

        `None` means that the application had failed to provide its state.
        """
        self._states.append(state)

    def take(self, name: ProcessId) -> bytes | None:
        """Return the next logged state of the member `name`, if any.

        Raises `StateTransferError` for a logged failure.
        """
        if not self._states:
            return None
        state = self._states.popleft()
        if state is None:
            raise StateTransferError(f"{name} could not give its state")
        return state


def without_label(dot: tuple[str, int] | None) -> tuple[str, int] | None:
    """Strip the topic label from a message id (dot). Up to release 0.8.0, LoCaMu made the label part of the origin."""
    return dot and (dot[0].partition(LABELLED)[0], dot[1])
