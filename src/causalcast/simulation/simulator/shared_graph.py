"""The graph of dots that the simulated processes of one `tcb` group share; see `shared_tcb`.

Dots are numbered in the order of their broadcasts, and a set of dots is an integer with a bit for each. Dots that all
processes have freed are dropped from the low end, so sets are as long as the window of unstable dots.
"""

import msgspec

from causalcast.model import Message, ProcessId, Roster, Tag
from causalcast.protocols.ordering.fixed_tcb_graph import Phantom, TaggedMessage

NOT_RECEIVED = -2
WAITS = -1
"""The positions of a dot that is not delivered."""


class SharedDot(msgspec.Struct, eq=False, gc=False):
    """A dot of the table. `bit`, `causes`, `needs` and `past` are sets."""

    slot: int
    bit: int
    causes: int
    """The dots of this dot's context, as bits."""
    needs: int
    """The dots of the context and the origin's previous dot, as bits."""
    past: int
    """This dot and all dots that happened before it, as bits."""
    positions: list[int]
    """For each process, its position in the order of delivery there."""
    delivery: Message
    tag: Tag
    message: TaggedMessage


class SharedGraph:
    """The dots that some process has not freed."""

    def __init__(self, roster: Roster) -> None:
        self.entries: list[SharedDot] = []
        """The dots, by the number of their bit."""
        self.dots: dict[ProcessId, dict[int, SharedDot]] = {name: {} for name in roster}
        """The same by origin and counter."""
        self._of_slot = [0] * len(roster)
        self._dropped = [0] * len(roster)
        self._phantoms: dict[ProcessId, tuple[Phantom, int, int]] = {}
        self._vectors: dict[int, tuple[int, ...]] = {}

    def add(self, message: TaggedMessage, tag: Tag) -> SharedDot:
        """Enter a message that is being broadcast."""
        own = self.dots[tag.origin]
        slot = tag.roster.slots[tag.origin]
        bit = 1 << len(self.entries)
        causes, past = self._derive(message)
        needs = causes | own[tag.counter - 1].bit if own else causes
        positions = [NOT_RECEIVED] * len(self.dots)
        delivery = Message(message.payload, tag)
        entry = SharedDot(slot, bit, causes, needs, past | bit, positions, delivery, tag, message)
        own[tag.counter] = entry
        self.entries.append(entry)
        self._of_slot[slot] |= bit
        return entry

    def of_phantom(self, phantom: Phantom) -> tuple[Phantom, int, int]:
        """A phantom with its context and its past, which are kept for its other receivers."""
        known = self._phantoms.get(phantom.origin)
        if known is None or known[0] is not phantom:
            known = phantom, *self._derive(phantom)
            self._phantoms[phantom.origin] = known
        return known

    def _derive(self, message: TaggedMessage | Phantom) -> tuple[int, int]:
        dots = self.dots
        causes = 0
        past = 0
        for origin, counter in message.context:
            if (entry := dots[origin].get(counter)) is not None:
                causes |= entry.bit
                past |= entry.past
        return causes, past

    def members(self, dots: int) -> list[SharedDot]:
        """The entries of a set, the latest first."""
        entries = self.entries
        found = []
        while dots:
            entry = entries[dots.bit_length() - 1]
            found.append(entry)
            dots ^= entry.bit
        return found

    def count(self, past: int, slot: int) -> int:
        """How many dots of one member a past has, the dropped ones included."""
        return self._dropped[slot] + (past & self._of_slot[slot]).bit_count()

    def vector(self, past: int) -> tuple[int, ...]:
        """A past as a version vector."""
        if past not in self._vectors:
            self._vectors[past] = tuple(self.count(past, slot) for slot in range(len(self.dots)))
        return self._vectors[past]

    def drop(self, count: int) -> None:
        """Drop the oldest dots. Every set that is kept elsewhere must be shifted by as many bits."""
        for entry in self.entries:
            entry.bit >>= count
            entry.causes >>= count
            entry.needs >>= count
            entry.past >>= count
        for entry in self.entries[:count]:
            del self.dots[entry.tag.origin][entry.tag.counter]
            self._dropped[entry.slot] += 1
        del self.entries[:count]
        self._of_slot = [dots >> count for dots in self._of_slot]
        self._phantoms.clear()
        self._vectors.clear()
