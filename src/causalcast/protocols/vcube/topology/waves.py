"""Waves: a message travels down a VCube tree and acknowledgements travel back up, bypassing suspected members.

Source: de Araujo 2019, section 5.5.3 (acks, algorithm 4); the repair, which section 6.2.2.1 leaves open, is ours.
`VCubePS` and `RepairedTree` each own one `Waves`.

A process that has sent a message to the first member of a cluster waits for its acknowledgement, which means that the
whole cluster has the message. If that member is suspected first, the message goes to the next member, which then serves
the whole cluster. If no member of a cluster is trusted, each is sent the message and none is waited for. So a wrong
suspicion costs copies, and never a message.

A process that gets a message again, for more clusters than before, serves those too. Each sender is acknowledged as
soon as the clusters that it relies on have the message, because after a repair two processes may have sent each other
the same wave. A wave ends at a process when nothing is awaited, and leaves no state.

| Printed | Here |
|---|---|
| algorithm 4, lines 30 to 33 and 56 to 59: send to the children, and add to acks | `Waves.spread` |
| algorithm 4, lines 48 to 55: a leaf acknowledges | `Waves.spread`, `WaveOwner.served` |
| algorithm 4, lines 60 to 67: count an ACK, and send it up after the last | `Waves.settle`, `Waves._check` |
| algorithm 4, line 34: the source waits for all | `WaveOwner.ended` |
| acks | `Waves.active`, with a set of clusters where the print counts children |
"""

from collections.abc import Collection, Sequence
from itertools import zip_longest
from typing import Any, Protocol, TypeAlias, override

from causalcast.model import ProcessId
from causalcast.protocols.port import Port, WireMessage
from causalcast.protocols.vcube.topology.membership import VCube

Key: TypeAlias = tuple[int, int, int, str]
"""The identity of a tree broadcast: its kind, its source's slot or column, its number at the source, and its topic."""


class Wave:
    """The state of one tree broadcast at this process, from the message's arrival until the subtree acknowledges."""

    __slots__ = (
        "apart",
        "awaited",
        "children",
        "found",
        "height",
        "key",
        "message",
        "missing",
        "parents",
        "unsent",
        "waiting",
    )

    def __init__(self, key: Key, message: WireMessage) -> None:
        self.key = key
        self.message = message
        self.parents: tuple[int, ...] = ()
        """The members that sent the message and are not acknowledged yet."""
        self.apart = False
        """Whether a parent needs the message in only some hypercube clusters, and so may be acknowledged early.

        That happens after a repair of the tree.
        """
        self.height = 0
        """The number of this process's hypercube clusters (subtrees) that the message must reach."""
        self.awaited = 0
        """The bit set of the hypercube clusters, counted from 1, whose acknowledgement is missing."""
        self.children: tuple[int, ...] = ()
        """At index `s - 1`, the child whose acknowledgement is awaited for cluster `s`. Broadcasts may share the tuple.
        """
        self.unsent: tuple[int, ...] = ()
        """The hypercube clusters to which the message is not yet sent, because their recipients are not known yet."""
        self.missing = 0
        """The bit set of the subtree's members that were sent the message, but whose acknowledgement is not awaited."""
        self.found: dict[int, int] | None = None
        """By member or publisher, the subscription state or counter that the subtree's acknowledgements reported."""
        self.waiting: dict[tuple[int, int], Any] | None = None
        """The publications that the subtree's acknowledgements have carried."""

    def waits_for(self, cluster: int, child: int) -> bool:
        """Whether the acknowledgement of `child`, which serves the hypercube cluster `cluster`, is still awaited."""
        return bool(self.awaited >> cluster & 1) and self.children[cluster - 1] == child

    @override
    def __getstate__(self) -> tuple[None, dict[str, Any]]:
        """Return the state to pickle, without the children whose acknowledgement is no longer awaited."""
        state: dict[str, Any] = {name: getattr(self, name) for name in self.__slots__}
        clusters = range(1, self.awaited.bit_length())
        state["children"] = tuple([self.children[s - 1] if self.awaited >> s & 1 else -1 for s in clusters])
        return None, state


class Fans:
    """A cache of the last recipients of a broadcast, by subtree height. It is derived state, and pickles as empty."""

    __slots__ = ("by_height",)

    def __init__(self) -> None:
        self.by_height: dict[int, tuple[tuple[int, ...], int, tuple[ProcessId, ...]]] = {}
        """By subtree height: each hypercube cluster's first member, the clusters sent to, and the recipients."""

    @override
    def __reduce__(self) -> tuple[type[Fans], tuple[()]]:
        return Fans, ()


class WavesByTopic:
    """An index of the unacknowledged broadcasts by topic, in the order of `Waves.active`. It pickles as empty.

    It is built when it is first asked for, and dropped when no wave is active. So a stream of publications without
    changes of subscriptions does not pay for it.
    """

    __slots__ = ("waves",)

    def __init__(self) -> None:
        self.waves: dict[str, dict[Key, Wave]] | None = None

    @override
    def __reduce__(self) -> tuple[type[WavesByTopic], tuple[()]]:
        return WavesByTopic, ()

    def of(self, topic: str, active: dict[Key, Wave]) -> Collection[Wave]:
        """Return the tree broadcasts of `topic` among the `active` ones."""
        if not active:
            return ()
        if self.waves is None:
            self.waves = {}
            for wave in active.values():
                self.add(wave)
        return self.waves.get(topic, {}).values()

    def add(self, wave: Wave) -> None:
        """Add the broadcast `wave` to the index by topic, which must already be built."""
        assert self.waves is not None
        self.waves.setdefault(wave.key[3], {})[wave.key] = wave

    def remove(self, key: Key) -> None:
        """Remove the broadcast `key` from the index by topic, and drop the index when it is empty."""
        assert self.waves is not None
        del self.waves[key[3]][key]
        if not self.waves[key[3]]:
            del self.waves[key[3]]
        if not self.waves:
            self.waves = None


class SentTally:
    """Counts of sent messages, by kind of broadcast. They are not protocol state, and pickle as empty."""

    __slots__ = ("by_kind",)

    def __init__(self) -> None:
        self.by_kind: dict[int, int] = {}

    @override
    def __reduce__(self) -> tuple[type[SentTally], tuple[()]]:
        return SentTally, ()


class WaveOwner(Protocol):
    """The callbacks that `Waves` needs from its owner: the recipients of a broadcast, and what to do at its end."""

    def audience(self, wave: Wave) -> int:
        """Return the bit set of the members that the broadcast `wave` must reach. Valid once `firsts` has a result."""

    def firsts(self, wave: Wave) -> tuple[int, ...] | None:
        """Return, for each cluster, the first trusted recipient of `wave`, or -1.

        The result is the identical object until the recipients or the suspicions change. It is `None` while the
        recipients are unknown, and the owner calls `Waves.resume` once they are known.
        """

    def trusted(self, wave: Wave) -> int:
        """Return the bit set of the members that may forward the broadcast `wave`, and must acknowledge it."""

    def needing_copy(self, wave: Wave, members: int) -> int:
        """Return those of the untrusted `members` that must be sent `wave` now. The caller sends it to them."""

    def served(self, wave: Wave, parents: tuple[int, ...]) -> None:
        """Acknowledge the broadcast `wave` to `parents`, because it has reached every member that they sent it for."""

    def ended(self, wave: Wave) -> None:
        """React to the end of `wave`: this process's subtree has the message, and `Waves` has dropped it."""


class Waves:
    """The tree broadcasts in progress at one process. Each is `active` until all its subtrees have acknowledged it."""

    __slots__ = ("_by_topic", "_crew", "_fans", "_membership", "_port", "_slot", "active", "sent")

    def __init__(self, port: Port, membership: VCube, crew: WaveOwner) -> None:
        self._slot = membership.slot
        self._port = port
        self._membership = membership
        self._crew = crew
        self.active: dict[Key, Wave] = {}
        self._by_topic = WavesByTopic()
        self.sent = SentTally()
        self._fans = Fans()

    def spread(
        self,
        key: Key,
        message: WireMessage,
        parent: int | None,
        height: int,
        found: dict[int, int] | None = None,
        waiting: dict[tuple[int, int], Any] | None = None,
        missing: int = 0,
    ) -> None:
        """Send `message`, which came from `parent`, to the first `height` clusters.

        `found`, `waiting` and `missing` are this process's answers, which travel up with the acknowledgement.
        """
        wave = self.active.get(key)
        if wave is None:
            wave = Wave(key, message)
            wave.found = found
            wave.waiting = waiting
            wave.missing = missing
            if not height and parent is not None:
                self._crew.served(wave, (parent,))
                self._crew.ended(wave)
                return
            self.active[key] = wave
            if self._by_topic.waves is not None:
                self._by_topic.add(wave)
        if parent is not None and parent not in wave.parents:
            wave.parents = (*wave.parents, parent)
        if height > wave.height:
            lowest = wave.height + 1
            wave.height = height
            if lowest > 1 or not self._fan_out(wave, height):
                self._send(wave, range(lowest, height + 1))
        parents = wave.parents
        if parents and (len(parents) > 1 or (self._slot ^ parents[0]).bit_length() <= wave.height):
            wave.apart = True
        if wave.apart or not wave.awaited:
            self._check(wave)

    def acknowledged(self, key: Key, child: int) -> Wave | None:
        """Return the broadcast `key` if it awaits the acknowledgement of `child`, and otherwise `None`.

        The caller adds the child's answers to the result, and then calls `settle`.
        """
        wave = self.active.get(key)
        if wave is None or not wave.waits_for((self._slot ^ child).bit_length(), child):
            return None
        return wave

    def settled(self, key: Key, child: int) -> bool:
        """Record a plain acknowledgement from `child`, and return whether the broadcast `key` was awaiting it."""
        wave = self.active.get(key)
        if wave is None:
            return False
        cluster = (self._slot ^ child).bit_length()
        awaited = wave.awaited
        if not awaited >> cluster & 1 or wave.children[cluster - 1] != child:
            return False
        wave.awaited = awaited ^ 1 << cluster
        if wave.apart or not wave.awaited:
            self._check(wave)
        return True

    def settle(self, wave: Wave, child: int) -> None:
        """Stop waiting for the acknowledgement of `child`, and end `wave` if it was the last."""
        wave.awaited ^= 1 << (self._slot ^ child).bit_length()
        if wave.apart or not wave.awaited:
            self._check(wave)

    def again(self, wave: Wave, child: int) -> None:
        """Resend `wave` to the next member of the cluster of `child`, which will not forward it."""
        cluster = self._membership.cluster(child)
        wave.awaited ^= 1 << cluster
        self._send(wave, (cluster,))
        self._check(wave)

    def resume(self, topic: str) -> None:
        """Send the topic's broadcasts that were deferred until its subscribers were known."""
        for wave in [wave for wave in self._by_topic.of(topic, self.active) if wave.unsent]:
            clusters = wave.unsent
            wave.unsent = ()
            self._send(wave, clusters)
            self._check(wave)

    def suspected(self, peer: int) -> None:
        """Resend each broadcast that awaits the acknowledgement of `peer` to the first usable member of its cluster."""
        cluster = self._membership.cluster(peer)
        for wave in [wave for wave in self.active.values() if wave.waits_for(cluster, peer)]:
            self.again(wave, peer)

    def of_topic(self, topic: str) -> bool:
        """Whether any broadcast of `topic` is still in progress at this process."""
        return bool(self._by_topic.of(topic, self.active))

    def _fan_out(self, wave: Wave, height: int) -> bool:
        """Send a new broadcast to the recipients cached for the subtree `height`. Return `False` if none are valid."""
        fan = self._fans.by_height.get(height)
        if fan is None:
            return False
        children, wave_to, destinations = fan
        if self._crew.firsts(wave) is not children:
            return False
        wave.children = children
        wave.awaited = wave_to
        if destinations:
            self._put(wave, destinations)
        return True

    def _send(self, wave: Wave, clusters: Sequence[int]) -> None:
        firsts = self._crew.firsts(wave)
        if firsts is None:
            wave.unsent = (*wave.unsent, *clusters)
            return
        membership = self._membership
        names = membership.roster.names
        destinations: list[ProcessId] = []
        awaited = wave.awaited
        missing = 0
        for s in clusters:
            child = firsts[s - 1]
            if child >= 0:
                awaited |= 1 << s
                destinations.append(names[child])
                continue
            lost = self._crew.audience(wave) & ~self._crew.trusted(wave) & membership.block(s)
            if lost:
                missing |= lost
                destinations.extend(names[slot] for slot in members_of(self._crew.needing_copy(wave, lost)))
        if not wave.awaited:
            wave.children = firsts
            if not missing and len(clusters) == wave.height:
                self._fans.by_height[wave.height] = firsts, awaited, tuple(destinations)
        elif firsts is not wave.children:
            # In a broadcast that was unpickled, the tuple of children ends at the last child whose acknowledgement is
            # awaited.
            pairs = enumerate(zip_longest(firsts, wave.children, fillvalue=-1), start=1)
            wave.children = tuple([new if s in clusters else old for s, (new, old) in pairs])
        wave.awaited = awaited
        wave.missing |= missing
        if destinations:
            self._put(wave, destinations)

    def _put(self, wave: Wave, destinations: Sequence[ProcessId]) -> None:
        kind = wave.key[0]
        by_kind = self.sent.by_kind
        by_kind[kind] = by_kind.get(kind, 0) + len(destinations)
        self._port.send(destinations, wave.message)

    def _check(self, wave: Wave) -> None:
        """End `wave` if nothing is awaited, and otherwise acknowledge the parents whose clusters have the message."""
        if not wave.awaited and not wave.unsent:
            if self.active.pop(wave.key, None) is None:
                return
            if self._by_topic.waves is not None:
                self._by_topic.remove(wave.key)
            parents = wave.parents
            wave.parents = ()
            if parents:
                self._crew.served(wave, parents)
            self._crew.ended(wave)
        elif wave.apart and wave.parents:
            # Acknowledge a parent once the message has reached all hypercube clusters smaller than the one that
            # contains the parent. Waiting for more could deadlock two members that forward to each other.
            lowest = min((*members_of(wave.awaited), *wave.unsent))
            parents = tuple([parent for parent in wave.parents if self._membership.cluster(parent) <= lowest])
            if parents:
                wave.parents = tuple([parent for parent in wave.parents if parent not in parents])
                self._crew.served(wave, parents)


def members_of(members: int) -> list[int]:
    """Return the positions of the bits in the bit set `members`, in ascending order."""
    found = []
    while members:
        low = members & -members
        found.append(low.bit_length() - 1)
        members ^= low
    return found
