"""The replicated state of a run: the set of the messages that were applied, as bits that are spread over a few rows.

So the state shows exactly which messages it contains, and the oracle can judge it as it judges deliveries.
A large payload also gets a row of its own, so that a copy of the state takes time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from causalcast import Delivered, Lost, MembershipChanged, Stable
from chaos.groups.oracle import Life
from chaos.groups.plan import OVERLAYS

if TYPE_CHECKING:
    from causalcast import Event, Message, State
    from chaos.groups.members import Run, World

ROWS: Final = 12
LARGE_BYTES: Final = 10_000


class StateKeeper:
    """The callbacks of one process with `apply`, and on an overlay `merge`."""

    def __init__(self, run: Run, world: World, enter: Callable[[], Life]) -> None:
        """`enter` begins the life of the process."""
        self._run = run
        self._world = world
        self._oracle = world.oracle
        self._enter = enter

    @property
    def callbacks(self) -> dict[str, Any]:
        """The arguments for `causalcast.open`."""
        callbacks: dict[str, Any] = {"apply": self._apply, "observe": self._observe, "load": self._load}
        return callbacks | {"merge": _merge} if self._world.plan.system in OVERLAYS else callbacks

    @property
    def _state(self) -> State:
        assert self._run.group is not None
        return self._run.group.state

    def _load(self) -> None:
        if self._run.process.alive:
            self._oracle.found_state(self._enter(), self._contained())

    def _apply(self, message: Message) -> None:
        run = self._run
        number = self._oracle.number_of(message.payload)
        if len(message.payload) >= LARGE_BYTES:
            self._state[f"payload {number}"] = message.payload
        key = f"row {number % ROWS}"
        self._state[key] = _merge(key, self._state.get(key, b""), _packed(1 << number))
        if run.life is not None and run.process.alive and message.tag.origin != run.life.identity:
            run.delivered += 1
            self._oracle.took(run.life, Delivered(message))

    def _observe(self, event: Event) -> None:
        life = self._run.life
        if life is None or not self._run.process.alive:
            return
        if isinstance(event, MembershipChanged):
            self._world.note_evictions(event)
        if isinstance(event, Stable):
            self._world.judge_stable(self._run, life, event)
        elif isinstance(event, Lost):
            self._oracle.losses.reported(life.name, event)
        elif isinstance(event, MembershipChanged) and event.missed:
            contained = self._contained()
            self._oracle.counts["merges"] += 1
            self._oracle.gaps.judge(life, contained & ~life.has)
            self._oracle.found_state(life, contained)

    def _contained(self) -> int:
        return sum(int.from_bytes(self._state.get(f"row {row}", b"")) for row in range(ROWS))


def _merge(_: str, mine: bytes, theirs: bytes) -> bytes:
    return _packed(int.from_bytes(mine) | int.from_bytes(theirs))


def _packed(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8)
