"""This module records which lost batches have been replayed. All sites keep that record, apart from the keys."""

from typing import Final

from causalcast import State
from causalcast.store.data import rows
from causalcast.store.data.operations import LostId

_BLOCK: Final = 64
_RECORD_BYTES: Final = 5


class Replayed:
    """A set of `LostId`s, kept in the group's state.

    One row has those of `_BLOCK` counters of an origin, at 5 bytes each.
    """

    def __init__(self, state: State) -> None:
        self._state = state

    def __contains__(self, lost: LostId) -> bool:
        name, record = _row_and_record(lost)
        row = self._state.get(name, b"")
        return any(row[at : at + _RECORD_BYTES] == record for at in range(0, len(row), _RECORD_BYTES))

    def add(self, lost: LostId) -> None:
        """Record that a batch has been replayed."""
        name, record = _row_and_record(lost)
        self._state[name] = self._state.get(name, b"") + record


def _row_and_record(lost: LostId) -> tuple[str, bytes]:
    origin, counter, checksum = lost
    block, offset = divmod(counter, _BLOCK)
    return f"{rows.REPLAYED_ROW}{block}:{origin}", offset.to_bytes() + checksum.to_bytes(4)
