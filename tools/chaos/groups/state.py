"""The replicated state of a run: the set of the messages that were applied, as bits that are spread over a few rows.

So the state shows exactly which messages it contains, and the oracle can judge it as it judges deliveries.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from causalcast import Delivered, MembershipChanged
from chaos.groups.oracle import NUMBER_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast import Event, Message, State
    from chaos.groups.members import Run
    from chaos.groups.oracle import Life, Oracle

ROWS: Final = 12


class StateKeeper:
    """The callbacks of one process with `apply` and `merge`."""

    def __init__(self, run: Run, oracle: Oracle, enter: Callable[[], Life]) -> None:
        """`enter` begins the life of the process."""
        self._run = run
        self._oracle = oracle
        self._enter = enter

    @property
    def callbacks(self) -> dict[str, Any]:
        """The arguments for `causalcast.open`."""
        return {"apply": self._apply, "merge": _merge, "observe": self._observe, "load": self._load}

    @property
    def _state(self) -> State:
        assert self._run.group is not None
        return self._run.group.state

    def _load(self) -> None:
        if self._run.process.alive:
            self._judge(self._enter())

    def _apply(self, message: Message) -> None:
        run = self._run
        number = int.from_bytes(message.payload[:NUMBER_BYTES])
        key = f"row {number % ROWS}"
        self._state[key] = _merge(key, self._state.get(key, b""), _packed(1 << number))
        if run.life is not None and run.process.alive and message.tag.origin != run.life.identity:
            run.delivered += 1
            self._oracle.took(run.life, Delivered(message))

    def _observe(self, event: Event) -> None:
        if isinstance(event, MembershipChanged) and event.missed and self._run.life and self._run.process.alive:
            self._oracle.counts["merges"] += 1
            self._judge(self._run.life)

    def _judge(self, life: Life) -> None:
        self._oracle.found_state(life, sum(map(int.from_bytes, self._state.values())))


def _merge(_: str, mine: bytes, theirs: bytes) -> bytes:
    return _packed(int.from_bytes(mine) | int.from_bytes(theirs))


def _packed(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8)
