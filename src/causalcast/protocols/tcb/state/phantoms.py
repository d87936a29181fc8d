"""The phantoms of `tcb-dynamic`: acknowledgements without content, by which stability advances while members are idle.

Source: Younes 2023, section 5.4. Unlike in the thesis, a phantom waits until its whole context is delivered.

In a large group a collector relays all phantoms (see `delivery.relay`). A member that gets phantoms from a collector
asks each origin to *spare* it the direct copies. When the member withdraws the request, the origin sends its latest
phantom again. So the receiver alone chooses the route, and no change of route loses an origin's latest acknowledgement.
Source: ours.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from causalcast.model import ProcessId, RawDot
from causalcast.protocols.ordering.idle import Idle
from causalcast.protocols.port import Port
from causalcast.protocols.tcb.wire.messages import CONTROL, SpareRequest, Spoken, Transfer, columns_of

PHANTOM_TIMER: Final = "tcb-dynamic.phantom"


class PhantomsState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the sent and received phantoms (idle acknowledgements), as a snapshot stores it."""

    idle: bool
    sent: int
    waiting: tuple[Spoken, ...]
    spoken: dict[str, int]
    latest: tuple[Spoken, ...] = ()
    spared: tuple[str, ...] = ()
    sparing: tuple[str, ...] = ()


class Phantoms:
    """The phantoms (idle acknowledgements) that a process sends and receives. At most one per member is queued."""

    __slots__ = (
        "_name", "_port", "_sent", "awaited", "idle", "latest", "on_news", "spared", "sparing", "spoken", "waiting",
    )  # fmt: skip

    def __init__(self, port: Port, members: int) -> None:
        self._name = port.name
        self._port = port
        self.idle = Idle(port, PHANTOM_TIMER, members)
        self._sent = 0
        self.waiting: dict[ProcessId, Spoken] = {}
        """Each member's latest acknowledgement (phantom), until it is applied or a later dot supersedes it."""
        self.awaited: dict[str, int] = {}
        """For each dot sequence, the lowest counter that may unblock or supersede a queued acknowledgement."""
        self.spoken: dict[ProcessId, int] = {}
        """The sequence number of the latest acknowledgement (phantom) that has arrived from each member."""
        self.latest: dict[ProcessId, Spoken] = {}
        """The latest acknowledgement (phantom) of each member, including this process, kept for relaying."""
        self.on_news: Callable[[], None] | None = None
        """A callback for a host that relays acknowledgements (phantoms).

        It runs whenever a member's latest acknowledgement changes, and must not call back into the protocol.
        """
        self.spared: set[ProcessId] = set()
        """The members that have asked this process not to send them acknowledgements (phantoms) directly."""
        self.sparing: set[ProcessId] = set()
        """The members that this process has asked not to send it acknowledgements (phantoms) directly."""

    def acknowledge_soon(self) -> None:
        """Schedule an acknowledgement (phantom), which is cancelled if this process broadcasts a dot first."""
        self.idle.took()

    def stop_acknowledging(self) -> None:
        """Cancel the scheduled acknowledgement (phantom), because this process is leaving or is no longer a member."""
        self.idle.spoke()

    def unspared(self, names: Sequence[ProcessId]) -> Sequence[ProcessId]:
        """Return the members among `names` that get this process's acknowledgements directly, and not by a relay."""
        return [name for name in names if name not in self.spared] if self.spared else names

    def speak(
        self, receivers: Sequence[ProcessId], taken: Mapping[str, int], context: tuple[RawDot, ...], digest: int
    ) -> None:
        """Send this process's next acknowledgement (phantom) to `receivers`."""
        self._sent += 1
        dots = sum(taken[column] for column in columns_of(self._name))
        phantom = Spoken(self._name, dots, self._sent, context, digest)
        self._keep(phantom)
        self._port.send(receivers, phantom)

    def receive(self, phantom: Spoken) -> None:
        """Queue an acknowledgement until its causal context is delivered, unless its origin has sent a newer one."""
        if phantom.number > self.spoken.get(phantom.origin, 0):
            self.spoken[phantom.origin] = phantom.number
            self.waiting[phantom.origin] = phantom
            self._keep(phantom)

    def _keep(self, phantom: Spoken) -> None:
        self.latest[phantom.origin] = phantom
        if self.on_news is not None:
            self.on_news()

    def ask_to_be_spared(self, origins: Collection[ProcessId]) -> None:
        """Ask exactly the members `origins` to stop sending acknowledgements directly, and all others to resume."""
        wanted = set(origins)
        for names, on in ((wanted - self.sparing, True), (self.sparing - wanted, False)):
            if names:
                self._port.send(sorted(names), SpareRequest(on))
        self.sparing = wanted

    def spare(self, name: ProcessId, *, on: bool, is_neighbour: bool) -> None:
        """Handle the request of `name` to stop or resume sending it acknowledgements (phantoms) directly.

        On resuming, resend the latest phantom. A member that is not a neighbour gets a new phantom when it becomes a
        neighbour.
        """
        if on:
            self.spared.add(name)
        elif name in self.spared:
            self.spared.remove(name)
            if is_neighbour and self._name in self.latest:
                self._port.send([name], self.latest[self._name])
        self.idle.is_collected = bool(self.spared)

    def stop_sparing(self, name: ProcessId) -> None:
        """Cancel the requests, to and from the departing member `name`, not to send acknowledgements directly."""
        self.sparing.discard(name)
        self.spare(name, on=False, is_neighbour=False)

    def due(self, delivered: Mapping[str, int], counted: Mapping[ProcessId, object]) -> Iterator[Spoken]:
        """Yield and remove the queued acknowledgements whose causal context is delivered.

        Discard any that a later dot has superseded.
        """
        self.awaited = {column: 0 for origin in self.waiting for column in columns_of(origin)}
        context: tuple[RawDot, ...] = ()
        missing: list[RawDot] = []
        for origin, phantom in list(self.waiting.items()):
            is_current = origin in counted and delivered[origin] + delivered[origin + CONTROL] <= phantom.dots
            if is_current:
                if phantom.context is not context:  # compute once for acknowledgements that share a context
                    context = phantom.context
                    missing = [dot for dot in context if delivered.get(dot[0], 0) < dot[1]]
                if missing:
                    column, counter = missing[0]
                    self.awaited[column] = min(counter, self.awaited.get(column, counter))
                    continue
                yield phantom
            del self.waiting[origin]

    def forget(self, name: ProcessId) -> None:
        """Drop the stored acknowledgements (phantoms) of the former member `name`."""
        self.spoken.pop(name, None)
        self.waiting.pop(name, None)
        self.latest.pop(name, None)

    def snapshot(self) -> PhantomsState:
        """Return the state of the sent and received acknowledgements (phantoms) for a snapshot."""
        latest = tuple(self.latest[name] for name in sorted(self.latest))
        requests = tuple(sorted(self.spared)), tuple(sorted(self.sparing))
        return PhantomsState(self.idle.news, self._sent, tuple(self.waiting.values()), self.spoken, latest, *requests)

    def restore(self, state: PhantomsState, members: int) -> None:
        """Restore the state from a snapshot. `members` is the size of the group."""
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
        """Install the queued acknowledgements (phantoms) from the state transfer that this joiner has received."""
        self.idle.members(len(state.names))
        self.spoken = {each.name: each.spoken for each in state.members if each.spoken}
        self._wait(state.phantoms)

    def _wait(self, phantoms: Iterable[Spoken]) -> None:
        """Queue the acknowledgements `phantoms`, and recheck them after every delivery that could affect them."""
        self.waiting = {phantom.origin: phantom for phantom in phantoms}
        dots = (dot for phantom in self.waiting.values() for dot in phantom.context)
        self.awaited = {column: 0 for column, _ in dots}
        self.awaited.update((column, 0) for origin in self.waiting for column in columns_of(origin))
