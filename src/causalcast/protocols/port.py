"""The port: all that a protocol and its host may say to each other.

Theory of operation. A *process* is a state machine without clock, socket, thread or randomness of its own. Its host
feeds it (`Process`: start, broadcast, receive, timer, take) and it acts only by calling its host back (`Port`: send,
deliver, stable, set_timer, cancel_timer, now_ns, random). Both hosts, sockets in real time and the simulator in
virtual time, drive the same objects. So the explorer and the simulator check the protocols' own code. They do not
check what the hosts on sockets add, such as bootstrap, failure detection and graceful shutdown, which have wire
messages of their own. `causalcast.testing` and the fault plans of `tools/chaos` run those hosts.

Three rules make that work:

* The host calls a process one call at a time, never from inside one of the port's methods.
* `deliver` and `stable` put an event in the application's queue. When the application *receives* an event the host
  calls `take` first, and only then hands the event over: the tag of the next broadcast reflects what the
  application has taken, not what lies in its queue (Younes 2023, section 3.7.1).
* Timers are data: a value set again replaces its earlier setting, and comes back through `timer` when it is due. A
  timer is a string, or a tuple that begins with one; that string says to which layer it belongs.

Links come in two kinds, and a stack says which it is made for. *Durable* links stand between all members: a message
sent to a member arrives once, however often the connection breaks meanwhile, and whichever of the two restarts with
its journal; nobody is told of a broken one. *Session* links are what overlays are made of: a process says `connect` to
those it wants to hear of, messages arrive in the order sent while the link lasts, and `link_down` is its end.
"""

from __future__ import annotations

import functools
from types import UnionType
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol, TypeAlias, get_args, get_origin

import msgspec

if TYPE_CHECKING:
    from collections.abc import Hashable, MutableSequence, Sequence

    from causalcast.model import Event, Message, ProcessId, Roster, Tag

Timer: TypeAlias = "Hashable"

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
        """Return the application's messages of which this frame is a copy. Link rows and probes count by it.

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
    """Return whether any field of the struct `kind` is declared as more than scalars and collections of scalars."""
    try:
        hints = [field.type for field in msgspec.structs.fields(kind)]
    except NameError, AttributeError, TypeError:  # an annotation that only a type checker can resolve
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
    """Who broadcast it; for what is disseminated directly, also who sent it."""

    def carries(self, roster: Roster) -> list[CarriedMessage]:
        """Return the messages in this frame. A class with a payload overrides this.

        Protocols that were written before 0.5 cannot have done so. For them the contract of those releases holds:
        the fields `counter` and `payload`, with an optional `topic`, declare one message.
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
    """What a host offers to the process it runs."""

    @property
    def name(self) -> ProcessId:
        """The identity of the process."""

    @property
    def random(self) -> Random:
        """Randomness; the same seed gives the same run."""

    def now_ns(self) -> int:
        """The host's time in nanoseconds; never goes back. For delays, never for order."""

    def send(self, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        """Send one message to several processes; each link delivers it at most once, or it fails with the link.

        A copy for this process itself arrives in a later step.
        """

    def deliver(self, message: Message) -> None:
        """Queue a message for the application. A protocol delivers either none of its own messages or all of them."""

    def stable(self, tag: Tag, topic: str = "") -> None:
        """Queue the news that a message is causally stable here."""

    def announce(self, event: Event) -> None:
        """Queue any other news for the application: who came and went, which subscriptions are complete."""

    def connect(self, peer: ProcessId) -> None:
        """Keep a session link to `peer`; what is sent before it stands waits for it.

        `Process.link_down(peer)` is called once if it cannot be made or when it breaks; then it is forgotten. To send
        to a process without having said `connect` uses a link for that once: it arrives, or nobody is told.
        """

    def disconnect(self, peer: ProcessId) -> None:
        """Close the session link to `peer` behind what was sent on it. The other side is told, this one is not."""

    def retire(self) -> None:
        """This process has left: once what it sent and queued is through, its host stops it."""

    def set_timer(self, delay_ns: int, timer: Timer) -> None:
        """Call `Process.timer(timer)` after `delay_ns`; replaces an earlier setting of the same value."""

    def cancel_timer(self, timer: Timer) -> None:
        """Forget a timer; nothing happens if it is not set."""


class Process(Protocol):
    """What a host drives: one process of a stack. See the module for the rules of the two sides."""

    def start(self) -> None:
        """Called once, before anything else."""

    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        """The application broadcasts now; the tag is made now, from what it has taken so far.

        Raises `UnsupportedByStackError` for a topic where the stack has none, `NotAMemberError` before its join is
        complete and after it has left.
        """

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """A message arrived over the link from `sender`.

        Raises `ProtocolViolationError` if no correct process sends it; the state is then as it was before.
        """

    def timer(self, timer: Timer) -> None:
        """A timer is due."""

    def take(self, event: Event) -> None:
        """The application is about to receive this event; called in the order in which events were queued."""

    def pending(self, origin: ProcessId) -> int:
        """How many messages of `origin` are here and not delivered yet. A host stops reading a link at a bound:
        the first missing cause of anything pending is never behind a message of the same origin, so reading of its
        own link goes on and the bound cannot block for ever (direct dissemination over FIFO links).
        """

    @property
    def unstable(self) -> int:
        """How many of its own messages are not stable here yet; 0 where the stack has no stability."""

    # What only some stacks can do; the others raise `UnsupportedByStackError`.

    def join(self, contact: ProcessId) -> None:
        """Become a member through `contact`; called after `start` at a process that knows nobody else.

        Complete when `MembershipChanged` names this process among the joined.
        """

    def leave(self) -> None:
        """Stop being a member. Complete when `MembershipChanged` names this process among the left."""

    def suspect(self, peer: ProcessId) -> None:
        """A failure detector, or the operator, takes `peer` for crashed. It may be wrong."""

    def trust(self, peer: ProcessId) -> None:
        """What was said with `suspect` was wrong: `peer` is there. Nothing happens if it is not suspected."""

    def link_down(self, peer: ProcessId) -> None:
        """The session link to `peer`, for which this process had said `connect`, is gone, with what was on it."""

    def subscribe(self, topic: str) -> None:
        """Ask for all that is published to `topic`; complete with the event `Subscribed`."""

    def unsubscribe(self, topic: str) -> None:
        """Ask for no more of `topic`; complete with the event `Unsubscribed`."""

    def preset(self, topic: str, subscribers: Sequence[ProcessId]) -> None:
        """These subscribe to `topic` from the start, and everybody knows: told to every process, before any message.

        At a subscriber it is complete with `Subscribed`, as if it had asked.
        """

    def snapshot(self) -> bytes:
        """All that the process must not forget when it crashes: `Stack.recover` makes a process of it again."""

    def tables(self) -> dict[str, int]:
        """By name, how much each table contains. Empty: the stack says nothing of its tables."""

    @property
    def standing(self) -> frozenset[str]:
        """Those `tables` that contain something at rest as well: views, and what is known of each link.

        All others must be empty when nothing is left to do (property P7).
        """


def fast_paths[Layer](process: Process, layer: Layer) -> Layer:
    """Return what a host calls to hand `layer` many messages at once, past `Process.receive` and the `Port`.

    That is `layer` itself, unless a wrapper of `process` has a method `observe_fast_paths`, which returns a stand-in.
    A host asks once for each process, so the paths cost nothing more while nobody observes them.
    """
    observe = getattr(process, "observe_fast_paths", None)
    return layer if observe is None else observe(layer)
