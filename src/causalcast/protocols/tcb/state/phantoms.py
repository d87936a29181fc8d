"""The phantoms of `tcb-dynamic`: acknowledgements without content, by which stability advances while members are idle.

Source: Younes 2023, section 5.4. Unlike in the print, a phantom waits until its whole context is delivered.

In a large group a collector relays all phantoms (see `delivery.relay`). A member that is served so asks each origin to
*spare* it the direct ones. When it takes that back, the origin sends its latest phantom again. So the receiver alone
chooses the way, and no change of the way loses the last word of an origin. Source: ours.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.protocols.ordering.idle import Idle
from causalcast.protocols.tcb.wire.messages import CONTROL, SpareRequest, Spoken, columns_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

    from causalcast.model import ProcessId, RawDot
    from causalcast.protocols.port import Port
    from causalcast.protocols.tcb.wire.messages import Transfer

PHANTOM_TIMER: Final = "tcb-dynamic.phantom"


class PhantomsState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`Phantoms` in a snapshot."""

    idle: bool
    sent: int
    waiting: tuple[Spoken, ...]
    spoken: dict[str, int]
    latest: tuple[Spoken, ...] = ()
    spared: tuple[str, ...] = ()
    sparing: tuple[str, ...] = ()


class Phantoms:
    """The phantoms that one process sends, and those that it has received. At most one of each member waits."""

    __slots__ = (
        "_name", "_port", "_sent", "awaited", "idle", "latest", "on_news", "spared", "sparing", "spoken", "waiting",
    )  # fmt: skip

    def __init__(self, port: Port, members: int) -> None:
        self._name = port.name
        self._port = port
        self.idle = Idle(port, PHANTOM_TIMER, members)
        self._sent = 0
        self.waiting: dict[ProcessId, Spoken] = {}
        """By member, its latest phantom, until that is used or overtaken."""
        self.awaited: dict[str, int] = {}
        """By column, the lowest delivered count at which a waiting phantom may become usable, or be overtaken."""
        self.spoken: dict[ProcessId, int] = {}
        """By member, the number of its latest phantom that has arrived."""
        self.latest: dict[ProcessId, Spoken] = {}
        """By member, that phantom itself, for a relay. This process's own latest is here too."""
        self.on_news: Callable[[], None] | None = None
        """Set by the host of a collector. It is called when `latest` has changed, and must not touch the process."""
        self.spared: set[ProcessId] = set()
        """The members that have asked not to be sent the phantoms of this process."""
        self.sparing: set[ProcessId] = set()
        """The members that this process has asked so."""

    def acknowledge_soon(self) -> None:
        """Have a phantom sent, unless an own dot acknowledges what is taken before the timer is due."""
        self.idle.took()

    def stop_acknowledging(self) -> None:
        """Cancel the phantom that is due, because this process leaves or is out."""
        self.idle.spoke()

    def unspared(self, names: Sequence[ProcessId]) -> Sequence[ProcessId]:
        """Return those of `names` that get the phantoms of this process directly."""
        return [name for name in names if name not in self.spared] if self.spared else names

    def speak(
        self, receivers: Sequence[ProcessId], taken: Mapping[str, int], context: tuple[RawDot, ...], digest: int
    ) -> None:
        """Send this process's next phantom to `receivers`."""
        self._sent += 1
        dots = sum(taken[column] for column in columns_of(self._name))
        phantom = Spoken(self._name, dots, self._sent, context, digest)
        self._keep(phantom)
        self._port.send(receivers, phantom)

    def receive(self, phantom: Spoken) -> None:
        """Let `phantom` wait, unless a newer one of its origin has arrived."""
        if phantom.number > self.spoken.get(phantom.origin, 0):
            self.spoken[phantom.origin] = phantom.number
            self.waiting[phantom.origin] = phantom
            self._keep(phantom)

    def _keep(self, phantom: Spoken) -> None:
        self.latest[phantom.origin] = phantom
        if self.on_news is not None:
            self.on_news()

    def ask_to_be_spared(self, origins: Collection[ProcessId]) -> None:
        """Have exactly the members `origins` send this process no phantoms."""
        wanted = set(origins)
        for names, on in ((wanted - self.sparing, True), (self.sparing - wanted, False)):
            if names:
                self._port.send(sorted(names), SpareRequest(on))
        self.sparing = wanted

    def spare(self, name: ProcessId, *, on: bool, is_neighbour: bool) -> None:
        """Handle a `SpareRequest` of `name`. A member that is no neighbour gets a new phantom when it becomes one."""
        if on:
            self.spared.add(name)
        elif name in self.spared:
            self.spared.remove(name)
            if is_neighbour and self._name in self.latest:
                self._port.send([name], self.latest[self._name])
        self.idle.is_collected = bool(self.spared)

    def stop_sparing(self, name: ProcessId) -> None:
        """Drop both requests between this process and `name`, which has left or is being evicted."""
        self.sparing.discard(name)
        self.spare(name, on=False, is_neighbour=False)

    def due(self, delivered: Mapping[str, int], counted: Mapping[ProcessId, object]) -> Iterator[Spoken]:
        """Yield and drop the phantoms whose context is delivered. Drop those that a later dot has overtaken."""
        self.awaited = {column: 0 for origin in self.waiting for column in columns_of(origin)}
        context: tuple[RawDot, ...] = ()
        missing: list[RawDot] = []
        for origin, phantom in list(self.waiting.items()):
            is_current = origin in counted and delivered[origin] + delivered[origin + CONTROL] <= phantom.dots
            if is_current:
                if phantom.context is not context:  # the phantoms of a relayed batch share their contexts
                    context = phantom.context
                    missing = [dot for dot in context if delivered.get(dot[0], 0) < dot[1]]
                if missing:
                    column, counter = missing[0]
                    self.awaited[column] = min(counter, self.awaited.get(column, counter))
                    continue
                yield phantom
            del self.waiting[origin]

    def forget(self, name: ProcessId) -> None:
        """Drop what is kept of the former member `name`."""
        self.spoken.pop(name, None)
        self.waiting.pop(name, None)
        self.latest.pop(name, None)

    def snapshot(self) -> PhantomsState:
        """The state to write down."""
        latest = tuple(self.latest[name] for name in sorted(self.latest))
        requests = tuple(sorted(self.spared)), tuple(sorted(self.sparing))
        return PhantomsState(self.idle.news, self._sent, tuple(self.waiting.values()), self.spoken, latest, *requests)

    def restore(self, state: PhantomsState, members: int) -> None:
        """Continue from a snapshot, in a group of so many `members`."""
        self.idle.members(members)
        self.spared = set(state.spared)
        self.sparing = set(state.sparing)
        self.idle.is_collected = bool(self.spared)
        self.idle.restore(state.idle)
        self._sent = state.sent
        self._wait(state.waiting)
        self.spoken = state.spoken
        self.latest = {phantom.origin: phantom for phantom in state.latest}

    def install(self, state: Transfer) -> None:
        """Take over the phantoms of a contact."""
        self.idle.members(len(state.names))
        self.spoken = {each.name: each.spoken for each in state.members if each.spoken}
        self._wait(state.phantoms)

    def _wait(self, phantoms: Iterable[Spoken]) -> None:
        """Let `phantoms` wait, and have any delivery that may concern them look at them."""
        self.waiting = {phantom.origin: phantom for phantom in phantoms}
        dots = (dot for phantom in self.waiting.values() for dot in phantom.context)
        self.awaited = {column: 0 for column, _ in dots}
        self.awaited.update((column, 0) for origin in self.waiting for column in columns_of(origin))
