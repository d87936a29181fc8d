"""Dissemination over VCube trees that are repaired when members crash or are suspected.

Source: de Araujo 2019, section 6.2.2.1, leaves crashes open; the acknowledged waves follow its section 5.5.3 (see
`waves`). The source numbers its messages, and knows that all members have one when its wave is acknowledged. It tells
all members up to which number its messages are acknowledged, with its next message or when the next round of the
diagnosis begins. Until then each member keeps the message.
If its source is suspected meanwhile, every member that keeps the message hands it to one *heir*, which sends it to
everyone. The heir is the first trusted member in the order of the source's clusters. If the heir is suspected too, the
next one takes over.

Keeps P1, and P2 under crashes in any number and under wrong suspicions, if each crashed member is eventually suspected.
Per broadcast n-1 copies and n-1 acknowledgements, n-1 short messages per burst; per suspected member one copy more. Per
process: a count per member, and the messages that are not known to be everywhere.

With `sparse` that number goes down the source's tree, so that no member sends to all. A member that suspects a child
tells the next member of that cluster all numbers that it knows.

`RepairedSingleTree` has one tree for all sources: every source hands its messages to the first trusted member.
"""

from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, Final, override

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.port import BroadcastMessage, Port, WireMessage
from causalcast.protocols.vcube.topology.diagnosis import DiagnosedVCube
from causalcast.protocols.vcube.topology.hypercube import everyone, first_child
from causalcast.protocols.vcube.topology.waves import Wave, Waves, members_of

NUMBER_LIMIT: Final = 1 << 53


class TreeCopy(WireMessage, frozen=True, array_like=True, gc=False):
    """A message on its way down a tree. For each ordering a subclass adds the `message`, with its type."""

    number: int
    """The message's sequence number among its source's broadcasts, from 1."""
    complete: int
    """The sequence number up to which the source's messages have reached all members."""
    handed: bool
    """Whether the receiver must send the message to all members on behalf of its source."""


class TreeAck(WireMessage, frozen=True, array_like=True, gc=False, tag=48):
    """Acknowledges that every member of the sender's subtree has received a message."""

    origin: str
    number: int
    handed: bool
    """Whether the sender broadcast the message on behalf of its source, so that the whole group has it."""


class Complete(WireMessage, frozen=True, array_like=True, gc=False, tag=49):
    """Announces that the sender's messages up to a sequence number have reached all members."""

    number: int


class Known(WireMessage, frozen=True, array_like=True, gc=False, tag=61):
    """Pairs of a source's slot and the number up to which all members have its messages, forwarded down a tree."""

    numbers: tuple[tuple[int, int], ...]


class RepairedTree(Dissemination):
    """Reliable broadcast over one spanning tree for each source, with acknowledgements that travel back up.

    Invariant: a process keeps each copy until all members are known to have it. So if a source crashes, a surviving
    receiver can hand the copy to the member that completes the broadcast (the heir).
    """

    copy: ClassVar[Any]
    """The wire class in which this tree sends a message. It is also listed in `wire_types`."""

    __slots__ = (
        "_beyond",
        "_complete",
        "_done",
        "_given",
        "_handed",
        "_kept",
        "_known",
        "_membership",
        "_number",
        "_port",
        "_received",
        "_sparse",
        "_told",
        "waves",
    )

    DEPLOYED_SPARSE: ClassVar = {"sparse": True}
    """The parameters of a large group on sockets, see `parameters.deployed`."""

    def __init__(self, port: Port, membership: DiagnosedVCube, *, sparse: bool = False) -> None:
        self._sparse = sparse
        self._port = port
        self._membership = membership
        membership.on_round = self._tell
        self.waves = Waves(port, membership, self)
        self._number = 0
        self._complete = 0
        """The sequence number up to which this process's own messages have reached all members."""
        self._told = 0
        """The value of `_complete` that was last announced to the other members."""
        self._done: set[int] = set()
        """The sequence numbers above `_complete` of own messages that have reached all members."""
        self._received = [0] * len(membership.roster)
        """How many messages of each member have arrived without gaps."""
        self._beyond: dict[int, set[int]] = {}
        """By source slot, the sequence numbers that have arrived after a gap."""
        self._kept: dict[tuple[int, int], Any] = {}
        """By source slot and sequence number, the messages that are not known to have reached all members."""
        self._known: dict[int, int] = {}
        """By source slot, the sequence number up to which its messages are known to have reached all members."""
        self._handed: dict[tuple[int, int], int] = {}
        """By source slot and sequence number, the member that was asked to complete the message's broadcast."""
        self._given: dict[tuple[int, int], list[int]] = {}
        """For each message that this process broadcasts on behalf of its source, the members that handed it over."""

    # ------------------------------------------------------------------ messages down the tree

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        self._number += 1
        membership = self._membership
        copy = self.copy(self._number, self._complete, False, message)
        self._told = self._complete
        self._received[membership.slot] = self._number
        self._keep((membership.slot, self._number), copy)
        self._begin((membership.slot, self._number), copy)

    def _begin(self, key: tuple[int, int], copy: TreeCopy) -> None:
        """Start sending one of this process's own messages to all members."""
        self._spread(key, copy, None, self._membership.dimension)

    def _spread(self, key: tuple[int, int], copy: TreeCopy, parent: int | None, height: int) -> None:
        self.waves.spread((0, *key, ""), copy, parent, height)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a message or an acknowledgement from `sender`. Raises `ProtocolViolationError` if it is invalid."""
        peer = self._membership.slot_of(sender)
        match message:
            case TreeCopy():
                self._arrived(peer, message)
            case TreeAck(origin, number, handed):
                self._acknowledged(peer, origin, number, handed)
            case Complete(number):
                self._known_complete(peer, number)
            case Known(numbers):
                for slot, number in numbers:
                    if not 0 <= slot < len(self._received):
                        raise ProtocolViolationError(f"{sender!r} speaks of member {slot}, which there is not")
                    if slot != self._membership.slot:
                        self._known_complete(slot, number)
                self._pass_down(message, range(1, self._membership.cluster(peer)))
            case _:
                raise ProtocolViolationError(f"{sender!r} sent {type(message).__name__} outside of a copy")

    def _arrived(self, peer: int, copy: Any) -> None:
        """Deliver `copy` if it is new, and forward it to this process's subtree, or to all if it was handed over."""
        membership = self._membership
        slot = membership.roster.slots.get(copy.message.origin)
        if slot is None or not 0 < copy.number < NUMBER_LIMIT or not 0 <= copy.complete < copy.number:
            raise ProtocolViolationError(f"no member broadcast {copy}")
        key = (slot, copy.number)
        if slot == membership.slot:
            if copy.number > self._number:
                raise ProtocolViolationError(f"{copy} was never broadcast: is the name {membership.name!r} used twice?")
        elif self._is_new(slot, copy.number):
            # Pass the message up first, so that the ordering layer can reject an invalid one before it is forwarded.
            self.upward(copy.message)
            self._record_received(slot, copy.number)
            if copy.number > self._known.get(slot, 0):
                self._keep(key, copy)
        if slot != membership.slot:
            self._known_complete(slot, copy.complete)
        if copy.handed:
            self._given.setdefault(key, []).append(peer)
            self._spread(key, self.copy(copy.number, copy.complete, False, copy.message), None, membership.dimension)
        else:
            self._spread(key, copy, peer, membership.cluster(peer) - 1)
        if not membership.correct >> slot & 1 and key in self._kept:
            self._hand(key)
        self._watch()

    def _is_new(self, slot: int, number: int) -> bool:
        return number > self._received[slot] and number not in self._beyond.get(slot, ())

    def _record_received(self, slot: int, number: int) -> None:
        beyond = self._beyond.setdefault(slot, set())
        beyond.add(number)
        while self._received[slot] + 1 in beyond:
            self._received[slot] += 1
            beyond.remove(self._received[slot])
        if not beyond:
            del self._beyond[slot]

    def _keep(self, key: tuple[int, int], copy: TreeCopy) -> None:
        self._kept[key] = copy
        self._watch()

    # ------------------------------------------------------------------ acknowledgements up the tree

    def _acknowledged(self, peer: int, origin: str, number: int, handed: bool) -> None:
        slot = self._membership.roster.slots.get(origin)
        if slot is None or not 0 < number < NUMBER_LIMIT:
            raise ProtocolViolationError(f"nobody broadcast {origin}:{number}")
        if handed:
            if self._handed.get((slot, number)) == peer:
                self._everywhere((slot, number))
        else:
            wave = self.waves.acknowledged((0, slot, number, ""), peer)
            if wave is not None:
                self.waves.settle(wave, peer)
        self._watch()

    def audience(self, wave: Wave) -> int:
        return everyone(len(self._membership.roster))

    def firsts(self, wave: Wave) -> tuple[int, ...]:
        return self._membership.children()

    def trusted(self, wave: Wave) -> int:
        return self._membership.correct

    def needing_copy(self, wave: Wave, members: int) -> int:
        return members

    def served(self, wave: Wave, parents: tuple[int, ...]) -> None:
        self._acknowledge(wave.key[1:3], parents, handed=False)

    def ended(self, wave: Wave) -> None:
        key = wave.key[1:3]
        if wave.height == self._membership.dimension:
            self._acknowledge(key, self._given.pop(key, []), handed=True)
            self._everywhere(key)

    def _acknowledge(self, key: tuple[int, int], peers: Sequence[int], *, handed: bool) -> None:
        if peers:
            names = self._membership.roster.names
            self._port.send(tuple(names[peer] for peer in peers), TreeAck(names[key[0]], key[1], handed))

    def _everywhere(self, key: tuple[int, int]) -> None:
        """Drop the message `key` from the buffer, since all trusted members have it and suspected ones were sent it."""
        self._kept.pop(key, None)
        self._handed.pop(key, None)
        if key[0] == self._membership.slot and key[1] > self._complete:
            self._done.add(key[1])
            while self._complete + 1 in self._done:
                self._complete += 1
                self._done.remove(self._complete)

    def _tell(self) -> None:
        """Announce the sequence number up to which all members have this process's messages, unless already done."""
        if self._complete > self._told:
            self._told = self._complete
            membership = self._membership
            if self._sparse:
                self._pass_down(Known(((membership.slot, self._told),)), range(1, membership.dimension + 1))
            elif others := membership.roster.others(membership.name):
                self._port.send(others, Complete(self._complete))

    def _pass_down(self, known: Known, clusters: Iterable[int]) -> None:
        """Send the notice `known` to each hypercube cluster's first trusted member, or to all if none is trusted."""
        membership = self._membership
        children = membership.children()
        names = membership.roster.names
        for s in clusters:
            slots = (
                [children[s - 1]] if children[s - 1] >= 0 else members_of(membership.block(s) & everyone(len(names)))
            )
            if slots:
                self._port.send([names[slot] for slot in slots], known)

    def _known_complete(self, slot: int, number: int) -> None:
        if not 0 <= number < NUMBER_LIMIT:
            raise ProtocolViolationError(f"{number} is no number of a message")
        if number <= self._known.get(slot, 0):
            return
        self._known[slot] = number
        for key in [key for key in self._kept if key[0] == slot and key[1] <= number]:
            del self._kept[key]
            self._handed.pop(key, None)
        self._watch()

    # ------------------------------------------------------------------ crashes

    def _watch(self) -> None:
        """Keep the failure detector running while a message is kept or is not yet acknowledged."""
        self._membership.watch(bool(self._kept or self.waves.active))

    @override
    def neighbour_down(self, peer: ProcessId) -> None:
        slot = self._membership.roster.slot(peer)
        self.waves.suspected(slot)
        membership = self._membership
        cluster = self._membership.cluster(slot)
        was_child = self._sparse and first_child(membership.slot, cluster, membership.correct | 1 << slot) == slot
        if was_child and (self._known or self._told):
            self._pass_down(Known(((membership.slot, self._told), *self._known.items())), (cluster,))
        for key in [key for key in self._kept if key[0] == slot or self._handed.get(key) == slot]:
            self._hand(key)
        self._watch()

    def _hand(self, key: tuple[int, int]) -> None:
        """Have the stand-in for a suspected source broadcast its message `key`. The stand-in may be this process."""
        heir = self._heir(key[0])
        membership = self._membership
        copy = self._kept[key]
        if heir == membership.slot:
            self._handed.pop(key, None)
            self._spread(key, copy, None, membership.dimension)
        elif self._handed.get(key) != heir:
            self._handed[key] = heir
            handed = self.copy(copy.number, copy.complete, True, copy.message)
            self._port.send((membership.roster.names[heir],), handed)

    def _heir(self, slot: int) -> int:
        """Return the member that stands in for the source `slot`: the first trusted one in its cluster order."""
        membership = self._membership
        present = membership.correct & ~(1 << slot)
        for s in range(1, membership.dimension + 1):
            first = first_child(slot, s, present)
            if first is not None:
                return first
        return membership.slot

    @override
    def tables(self) -> dict[str, int]:
        """Return the size of each table that must be empty when the protocol is idle."""
        return {
            "waves": len(self.waves.active),
            "kept": len(self._kept),
            "handed": len(self._handed),
            "given": len(self._given),
            "done": len(self._done),
            "beyond": len(self._beyond),
        }


class RepairedSingleTree(RepairedTree):
    """Acknowledged broadcast over one tree for all sources, rooted at the first trusted member."""

    __slots__ = ()

    @override
    def _begin(self, key: tuple[int, int], copy: TreeCopy) -> None:
        self._hand(key)

    @override
    def _heir(self, slot: int) -> int:
        correct = self._membership.correct
        return (correct & -correct).bit_length() - 1
