"""The port: the complete interface between a protocol's state machine and the host that runs it.

Theory of operation. A *process* is a state machine without clock, socket, thread or randomness of its own. Its host
feeds it (`Process`: start, broadcast, receive, timer, take) and it acts only by calling its host back (`Port`: send,
deliver, stable, set_timer, cancel_timer, now_ns, random). Both hosts, sockets in real time and the simulator in
virtual time, drive the same objects. So the explorer and the simulator check the protocols' own code. They do not
check what the hosts on sockets add, such as bootstrap, failure detection and graceful shutdown, which have wire
messages of their own. `causalcast.testing` and the fault plans of `tools/chaos` run those hosts.

Three rules make this design work:

* The host calls a process one call at a time, never from inside one of the port's methods.
* `deliver` and `stable` put an event in the application's queue. When the application *receives* an event the host
  calls `take` first, and only then hands the event over: the tag of the next broadcast reflects what the
  application has taken, not what lies in its queue (Younes 2023, section 3.7.1).
* Timers are data: a value set again replaces its earlier setting, and comes back through `timer` when it is due. A
  timer is a string, or a tuple that begins with one; that string says to which layer it belongs.

Links come in two kinds, and a stack declares which kind it needs. *Durable* links connect all members. A message sent
to a member arrives once, however often the connection breaks, and even if either end restarts with its journal. A
broken connection is not reported. Overlays use *session* links. A process calls `connect` for each peer whose failure
it wants reported, messages arrive in order while the link lasts, and `link_down` reports its end.
"""

import functools
from collections.abc import Hashable, MutableSequence, Sequence
from types import UnionType
from typing import Any, Final, Literal, NamedTuple, Protocol, get_args, get_origin, override

import msgspec

from causalcast.model import Event, Message, ProcessId, Roster, Tag

type Timer = Hashable

_SCALARS: Final = frozenset({int, str, bytes, bool, float, type(None)})
_COMPOSITES: Final = frozenset({tuple, list, set, frozenset, dict, UnionType})


class CarriedMessage(NamedTuple):
    """An application's message within a frame."""

    origin: ProcessId
    counter: int
    payload_bytes: int
    topic: str = ""


class WireMessage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Base of every message between processes: typed, immutable, shared by all who receive it."""

    def carries(self, roster: Roster) -> list[CarriedMessage]:
        """Return the application messages that this frame carries, for trace rows and traffic measurements.

        A class with a payload of its own overrides this. Any other frame carries what the frames within it carry,
        in whichever structs and collections they lie. `roster` names the places of version vectors. Costs O(fields),
        or O(1) if the declared types of the fields leave no room for a frame.
        """
        if not _may_contain_frames(type(self)):
            return []
        found: list[CarriedMessage] = []
        parts: list[Any] = [msgspec.structs.astuple(self)]
        for part in parts:
            if isinstance(part, WireMessage):
                found += part.carries(roster)
            elif isinstance(part, msgspec.Struct):
                parts.append(msgspec.structs.astuple(part))
            elif isinstance(part, dict):
                parts += part.items()
            elif isinstance(part, tuple | list | set | frozenset):
                parts += [each for each in part if type(each) not in _SCALARS]
        return found


@functools.cache
def _may_contain_frames(kind: type) -> bool:
    """Return whether the struct `kind` may nest messages: a field is neither a scalar nor a collection of scalars."""
    try:
        hints = [field.type for field in msgspec.structs.fields(kind)]
    except NameError, AttributeError, TypeError:  # a field's type cannot be imported at run time
        return True
    for hint in hints:
        if get_origin(hint) in _COMPOSITES and get_args(hint):
            hints += get_args(hint)
        elif get_origin(hint) is not Literal and hint not in (*_SCALARS, ...):
            return True
    return False


class BroadcastMessage(WireMessage, frozen=True, array_like=True, gc=False):
    """A message that a dissemination layer brings to every member."""

    origin: str
    """The member that broadcast the message. With direct dissemination it is also the sender on the link."""

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        """Return the messages in this frame. A class with a payload overrides this.

        Protocols that were written before 0.5 have no such override. For them the earlier contract holds: the fields
        `counter` and `payload`, with an optional `topic`, declare one message.
        """
        found = super().carries(roster)
        own: Any = self
        if isinstance(getattr(own, "payload", None), bytes) and hasattr(own, "counter"):
            found.insert(0, CarriedMessage(own.origin, own.counter, len(own.payload), getattr(own, "topic", "")))
        return found


class Random(Protocol):
    """The part of `random.Random` that protocols may use; the host seeds it."""

    def random(self) -> float: ...

    def randrange(self, start: int, stop: int) -> int: ...

    def sample[T](self, population: Sequence[T], k: int) -> list[T]: ...

    def shuffle[T](self, x: MutableSequence[T]) -> None: ...


class Port(Protocol):
    """The services that a host offers to the protocol process that it runs: network, timers and event queue."""

    @property
    def name(self) -> ProcessId:
        """The name that identifies this process in its group."""

    @property
    def random(self) -> Random:
        """The source of randomness. Equal seeds give identical executions."""

    def now_ns(self) -> int:
        """Return the host's monotonic time in nanoseconds. Use it for delays, never to order messages."""

    def send(self, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        """Send one message to several processes; each link delivers it at most once, or it fails with the link.

        A copy for this process itself arrives in a later step.
        """

    def deliver(self, message: Message) -> None:
        """Queue a message for the application. A protocol delivers either none of its own messages or all of them."""

    def stable(self, tag: Tag, topic: str = "") -> None:
        """Queue the notification that a message is causally stable at this process."""

    def announce(self, event: Event) -> None:
        """Queue any other event for the application, such as a membership change or a completed subscription."""

    def connect(self, peer: ProcessId) -> None:
        """Open and keep a session link to `peer`. Messages that are sent before it is established are queued.

        `Process.link_down(peer)` is called once if the link cannot be opened or breaks, and the host then forgets the
        link. A send without `connect` uses a temporary link, whose failure is not reported.
        """

    def disconnect(self, peer: ProcessId) -> None:
        """Close the session link to `peer` after flushing it. The peer is notified, but this process is not."""

    def retire(self) -> None:
        """Tell the host that this process has left. The host stops it once its messages and events are flushed."""

    def set_timer(self, delay_ns: int, timer: Timer) -> None:
        """Call `Process.timer(timer)` after `delay_ns`; replaces an earlier setting of an equal `timer`."""

    def cancel_timer(self, timer: Timer) -> None:
        """Cancel `timer`. Nothing happens if it is not set."""


class Process(Protocol):
    """The interface through which a host drives one process of a stack. The module's docstring has the rules."""

    def start(self) -> None:
        """Start the process. The host calls this once, before any other method."""

    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        """Broadcast `payload`, tagged with the causal past that the application has consumed so far.

        Raises `UnsupportedByStackError` for a topic where the stack has none, `NotAMemberError` before its join is
        complete and after it has left.
        """

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a message that has arrived over the link from `sender`.

        Raises `ProtocolViolationError` if no correct process sends it; the state is then as it was before.
        """

    def timer(self, timer: Timer) -> None:
        """Handle the expiry of `timer`."""

    def take(self, event: Event) -> None:
        """Record that the application is about to consume `event`. The host calls this in the order of queueing."""

    def pending(self, origin: ProcessId) -> int:
        """Return how many messages of `origin` have arrived and are not delivered yet.

        A host stops reading a link when this count reaches a bound. With direct dissemination over FIFO links that
        cannot deadlock: the first missing cause of a pending message is never behind a pending message of its own
        origin, so the host keeps reading that origin's link.
        """

    @property
    def unstable(self) -> int:
        """The number of this process's messages that are not causally stable yet; 0 if the stack has no stability."""

    # The methods below are optional. A stack that lacks a capability raises `UnsupportedByStackError`.

    def join(self, contact: ProcessId) -> None:
        """Become a member through `contact`; called after `start` at a process that knows nobody else.

        Complete when `MembershipChanged` names this process among the joined.
        """

    def leave(self) -> None:
        """Begin to leave the group. The leave is complete when `MembershipChanged` lists this process in `left`."""

    def suspect(self, peer: ProcessId) -> None:
        """Handle the suspicion, by a failure detector or an operator, that `peer` has crashed. It may be wrong."""

    def trust(self, peer: ProcessId) -> None:
        """Withdraw the suspicion that `peer` has crashed. Nothing happens if it is not suspected."""

    def link_down(self, peer: ProcessId) -> None:
        """Handle the failure of the session link that `connect` opened to `peer`. Messages in flight are lost."""

    def subscribe(self, topic: str) -> None:
        """Subscribe to `topic`. The event `Subscribed` signals completion."""

    def unsubscribe(self, topic: str) -> None:
        """Unsubscribe from `topic`. The event `Unsubscribed` signals completion."""

    def preset(self, topic: str, subscribers: Sequence[ProcessId]) -> None:
        """Declare the initial `subscribers` of `topic`. The host calls this on every process, before any message.

        Each subscriber gets the event `Subscribed`, as if it had called `subscribe`.
        """

    def snapshot(self) -> bytes:
        """Serialise all state that must survive a crash. `Stack.recover` rebuilds the process from the result."""

    def tables(self) -> dict[str, int]:
        """Return the number of entries in each internal table, by name; empty if the stack reports no tables."""

    @property
    def standing(self) -> frozenset[str]:
        """The names of the `tables` that may be nonempty while the group is idle, such as views and per-link state.

        All other tables must be empty when no work is left (property P7).
        """


def fast_paths[Layer](process: Process, layer: Layer) -> Layer:
    """Return the object through which a host passes `layer` whole batches, bypassing `Process.receive` and `Port`.

    That is `layer` itself, unless a wrapper of `process` has a method `observe_fast_paths`, which returns a stand-in.
    A host asks once for each process, so the paths cost nothing more while nobody observes them.
    """
    observe = getattr(process, "observe_fast_paths", None)
    return layer if observe is None else observe(layer)
