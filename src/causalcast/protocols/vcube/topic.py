"""One process's state for one topic: the subscribers, the delivery counters and the waiting publications.

Source: de Araujo 2019, section 5.5.1 and algorithm 4 (UPDATE, CHECKDELIVERY, CHECKCB), corrected.

* A change of a subscription has a number; of two changes by one process, the later one wins in any order of arrival. As
  printed UPDATE forgets the numbers of members that have left, and an old SUB record brings them back.
* `last` stands for `last_delvs` and `first_rec` in one: the counter up to which publications of a publisher are
  delivered here or were before the subscription. With it CHECKCB (lines 95 to 98) waits for exactly what surely comes.
* A waiting publication is indexed by one missing cause, so a delivery does not scan all waiting publications.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import islice
from operator import attrgetter, lt
from typing import Any, Final, override

from causalcast.model import ProcessId, Tag
from causalcast.protocols.vcube.incarnations import SLOT_MASK, Counters, is_notice
from causalcast.protocols.vcube.messages import SUB, Publication
from causalcast.protocols.vcube.recovery.repair import Repair
from causalcast.protocols.vcube.topology.membership import VCube

type Operation = Publication | int
"""A queued request of the application: a publication, a subscribe (SUB) or an unsubscribe (UNS)."""

RETAINED: Final = 1_024
"""How many of a topic's latest publications a process keeps for retransmission to subscribers that missed them."""

COPIED_BROADCASTS: Final = 1_024
"""The most broadcasts of a topic for which a process remembers its copies to unaware members. Then it starts anew."""

_SHORT_BARRIER: Final = 8
"""The most entries for which a loop over a causal barrier is cheaper than building a publication's indexes."""


class Stage(IntEnum):
    """The phase of a process's own subscription to a topic."""

    OUT = 0
    ASKING_ALL = 1
    """The subscription is being announced. Publications may arrive, but the other subscribers are not known yet."""
    COUNTING = 2
    """All members know of the subscription, and the process is asking them which publications predate it."""
    IN = 3
    LEAVING = 4
    """The unsubscription is queued or being announced. The process still forwards publications, but delivers none."""


class PubSubTopic:
    """One process's state for one topic of VCube-PS.

    Invariants: `last[column]` only grows. Each publication in `waits` is filed in `waiting` under one publication that
    it lacks.
    """

    __slots__ = (
        "_barrier",
        "_begun",
        "_firsts",
        "_firsts_of",
        "_taken",
        "aside",
        "asked",
        "asking",
        "busy",
        "bypassed",
        "change",
        "changes",
        "copied",
        "early",
        "fingerprints",
        "finished",
        "forgotten",
        "joining",
        "kept",
        "last",
        "left_for",
        "member",
        "name",
        "queue",
        "repair",
        "retained",
        "retained_bytes",
        "retained_earlier",
        "retained_in",
        "stage",
        "unaware",
        "unretained",
        "unsendable",
        "untold",
        "view",
        "viewing",
        "waiting",
        "waits",
    )

    def __init__(self, name: str, view: int | None = None) -> None:  # noqa: PLR0915 one statement for each field
        """Create the topic. If the bit set of subscribers `view` is given, this process subscribes from the start."""
        self.name = name
        self.stage = Stage.OUT if view is None else Stage.IN
        self.view = view or 0
        """The bit set of the subscribers that this process knows of."""
        self.viewing = view is not None
        """Whether this process tracks the subscribers: from subscribing until it has left and forwards nothing."""
        self.member = view is not None
        """Whether this process's last announced change was a subscription, and not an unsubscription."""
        self.changes: dict[int, int] = {}
        """By member's roster index, the sequence number of its last known subscribe or unsubscribe."""
        self.change = 0
        """The number of the last change of this process's own subscription."""
        self.repair = Repair()
        self.last = Counters()
        """By publisher, the counter up to which publications are delivered here or predate the subscription.

        See also `reach`.
        """
        self._begun = 0
        """The bit set of the initial members with a delivered publication, to check many dependencies in one step."""
        self.kept: dict[int, Publication] = {}
        """Each publisher's latest batch. A publisher sends a batch only once its previous one has reached everyone."""
        self.fingerprints: dict[int, tuple[int, bytes]] = {}
        """By publisher, a digest of its latest batch after that batch was dropped, to detect reused numbers."""
        self.retained: list[Publication] = []
        """The latest received and own publications, kept for retransmission.

        `forget` trims them to `RETAINED`, and runs automatically at twice that number.
        """
        self.retained_earlier = 0
        """The number of further publications that are batched inside the entries of `retained`."""
        self.retained_bytes = 0
        """The approximate memory, in bytes, of all publications that are kept for retransmission."""
        self.retained_in: list[int] = []
        """The period in which each retained batch arrived, for expiry. Batches of the current period have no entry."""
        self.unretained: dict[int, tuple[int, int]] = {}
        """For each publisher whose latest batch was dropped from the buffer: that batch's counter, and the period."""
        self.left_for = 0
        """How many periods have ended since this process unsubscribed from the topic."""
        self.forgotten = Counters()
        """By publisher, the counter of the last publication that was dropped from the retransmission buffer."""
        self.unsendable: dict[int, int] = {}
        """By publisher, the highest counter of a publication that was skipped here, or a dropped one depends on."""
        self.unaware: dict[int, int] = {}
        """By subscriber slot, the bit set of the members that may not know of its subscription.

        The subscription did not wait for these members. They are sent publications, but not relied on to forward them.
        """
        self.copied: dict[tuple[int, int, int], int] = {}
        """By kind, source and number of a recent broadcast, the `unaware` members that were sent a copy of it."""
        self.untold = 0
        """The members that this process's last query listed as unaware of its subscription, and that know of it now."""
        self.bypassed = 0
        """The members whose acknowledgement this process did not wait for in its latest own broadcast.

        It includes the members skipped in later broadcasts on behalf of a suspected publisher.
        """
        self.asked: dict[int, int] = {}
        """By subscriber slot, the number of its last query (ASK) that listed members unaware of its subscription."""
        self.asking = 0
        """The number of this process's latest query for the publishers' counters (ASK), whose answers it awaits."""
        self.finished: dict[int, int] = {}
        """By suspected publisher, the counter up to which this process has broadcast its publications on its behalf."""
        self._barrier: dict[ProcessId, int] = {}
        self._taken: list[Tag] = []
        """The tags of consumed publications not yet merged into the causal barrier, at most about one per member."""
        self.waiting: dict[tuple[int, int], list[Publication]] = {}
        """By the publisher key and counter of a missing cause, the publications that wait for it."""
        self.waits: set[tuple[int, int]] = set()
        """The publisher key and counter of each publication that waits for a cause."""
        self.aside: dict[tuple[int, int], dict[tuple[int, int], Publication]] = {}
        """By a missing cause that no member seems to have, the publications that wait for it.

        These are at most the publications that were in flight from publishers that are gone.
        """
        self.early: dict[tuple[int, int], Publication] = {}
        """The publications that arrived before this process's subscription was complete."""
        self.joining: dict[int, dict[int, int]] = {}
        """For each member that is subscribing, the counters by publisher delivered here since that member began."""
        self.queue: deque[Operation] = deque()
        self.busy = False
        """Whether an own broadcast to this topic is unacknowledged, so that the next one must wait."""
        self._firsts: tuple[int, ...] | None = None
        self._firsts_of = 0

    @override
    def __getstate__(self) -> tuple[None, dict[str, Any]]:
        """Return the state in canonical form, with deferred barrier updates applied, so that equal topics match."""
        self._settle()
        state = {name: getattr(self, name) for name in self.__slots__}
        return None, state | {"last": Counters(sorted(self.last.items())), "kept": dict(sorted(self.kept.items()))}

    @property
    def intended(self) -> bool:
        """Whether the application's last request was to subscribe. A publication is queued only while that holds."""
        if self.queue:
            return not isinstance(last := self.queue[-1], int) or last == SUB
        return self.stage in {Stage.ASKING_ALL, Stage.COUNTING, Stage.IN}

    # ------------------------------------------------------------------ who subscribes

    def changed(self, slot: int, number: int, subscribed: bool) -> None:
        """Record that `slot` subscribes or unsubscribes, unless a later change is known (UPDATE, lines 81 to 87)."""
        if number > self.changes.get(slot, -1):
            self.changes[slot] = number
            self.view = self.view | 1 << slot if subscribed else self.view & ~(1 << slot)
            if not subscribed:
                self.unaware.pop(slot, None)
            self._subscribers_changed()

    def assume(self, members: int, *, subscribed: bool = True) -> None:
        """Assume that `members` subscribe, or that they do not, except for members whose state is already known."""
        members &= ~sum(1 << slot for slot in self.changes)
        self.view = self.view | members if subscribed else self.view & ~members
        self._subscribers_changed()

    def may_have_carried(self, slot: int, epoch_start: int) -> bool:
        """Return whether the member at `slot` may have had publications of this topic queued for sending.

        `epoch_start` is the `first_notice` of its successor, or 0. The successor's subscription state may have
        overwritten the member's own.
        """
        change = self.changes.get(slot, 0)
        has_subscribed = bool(self.view >> slot & 1) or is_notice(change)
        return self.stage is not Stage.IN or has_subscribed or 0 < epoch_start <= change

    def witnesses(self, membership: VCube) -> int:
        """Return the bit set of the members to ask for lost publications while none is known to be missing.

        These are the neighbours in the topic's trees, and the present or former subscribers that the trees leave out.
        """
        neighbours = sum(1 << slot for slot in self.firsts(membership) if slot >= 0)
        former = sum(1 << slot for slot, change in self.changes.items() if is_notice(change)) & ~self.view
        return neighbours | former | self.view & ~self.relied_on(membership)

    def not_reached(self, slot: int, members: int) -> None:
        """Record that `members` may not know of the subscription of the member at the roster index `slot`."""
        self.unaware.pop(slot, None)
        if members:
            self.unaware[slot] = members
        self._subscribers_changed()

    def words(self) -> tuple[int, ...]:
        """Return the known subscriptions as flattened triples: member slot, change number, 1 if subscribed."""
        return tuple(each for slot, number in self.changes.items() for each in (slot, number, self.view >> slot & 1))

    def begin(self, slot: int) -> None:
        """Reset the known subscribers for a new subscription, so that only this process, at `slot`, is known."""
        self.view = 1 << slot
        self.viewing = True
        self.member = True
        self.changes.clear()
        self.unaware.clear()
        self.asked.clear()
        self._subscribers_changed()

    def end(self) -> None:
        """Forget the topic's subscribers, because this process has unsubscribed and has nothing left to forward."""
        self.view = 0
        self.viewing = False
        self.changes.clear()
        self.unaware.clear()
        self.asked.clear()
        self._subscribers_changed()

    def _subscribers_changed(self) -> None:
        self._firsts = None
        self.copied.clear()

    def note_copies(self, broadcast: tuple[int, int, int], members: int) -> int:
        """Record that the unaware `members` get a copy of `broadcast`, and return those that were sent one before.

        Each unaware member of a cluster is sent a copy, and forwards it in the same way. If all repeated that for every
        copy that they get, the copies would multiply at each level of the tree. A second copy over a link adds nothing,
        unless the subscribers have changed or the link has lost frames, and both clear this record.
        """
        earlier = self.copied.get(broadcast, 0)
        if not earlier and len(self.copied) >= COPIED_BROADCASTS:
            self.copied.clear()
        self.copied[broadcast] = earlier | members
        return earlier & members

    def relied_on(self, membership: VCube) -> int:
        """Return the bit set of the members that are relied on to forward: trusted, and aware of all subscribers."""
        relied_on = membership.correct
        for members in self.unaware.values():
            relied_on &= ~members
        return relied_on

    def firsts(self, membership: VCube) -> tuple[int, ...]:
        """Return, for each hypercube cluster, the first subscriber that is relied on to forward messages, or -1."""
        if self._firsts is None or self._firsts_of != membership.correct:
            self._firsts_of = membership.correct
            self._firsts = membership.firsts(self.view & self.relied_on(membership) if self.unaware else self.view)
        return self._firsts

    # ------------------------------------------------------------------ what is delivered

    def waits_or_set_aside(self, publication: Publication, dot: tuple[int, int]) -> bool:
        """Whether `publication` has already arrived and is waiting for a cause."""
        return dot in self.waits or (
            bool(self.aside) and any(dot in self.aside.get(cause, ()) for cause in publication.pairs)
        )

    def arrived(
        self, publication: Publication, dot: tuple[int, int], columns: dict[ProcessId, int]
    ) -> Sequence[Publication]:
        """Record the arrival of a new `publication`, and return the publications that can now be delivered."""
        missing = self._missing(publication)
        if missing is not None:
            self.waits.add(dot)
            filed = self.waiting.get(missing)
            if filed is None:
                self.waiting[missing] = [publication]
            else:
                filed.append(publication)
            return ()
        self._delivered(publication, dot[0])
        if not (self.waiting or self.aside):
            return (publication,)
        freed = self._freed(dot)
        return (publication, *self._deliverable(freed, columns)) if freed else (publication,)

    @property
    def holds_nothing(self) -> bool:
        """Whether no publication waits for a cause and no subscription is in progress, so deliveries are simple."""
        return not (self.waiting or self.waits or self.aside or self.joining or self.unaware)

    def reach(self, column: int, counter: int) -> None:
        """Record that the publications of `column` up to `counter` are delivered, or predate the subscription."""
        self.last[column] = counter
        if column <= SLOT_MASK:
            self._begun |= 1 << column

    def retain(self, publication: Publication, columns: dict[ProcessId, int], *, keeps_all: bool = False) -> None:
        """Keep `publication` for retransmission to late subscribers. `keeps_all` lifts the limit on their number."""
        retained = self.retained
        retained.append(publication)
        self.retained_earlier += len(publication.earlier)
        self.retained_bytes += publication.memory
        if not keeps_all and len(retained) + self.retained_earlier >= 2 * RETAINED:
            self.forget(columns)

    def drop_wave(self, column: int) -> None:
        """Drop a publisher's latest batch, and keep only its fingerprint."""
        wave = self.kept.pop(column)
        if wave.counter > self.fingerprints.get(column, (0,))[0]:
            self.fingerprints[column] = wave.fingerprint

    @property
    def retains_many(self) -> bool:
        """Whether the retransmission buffer exceeds its normal limit of `RETAINED` publications."""
        return len(self.retained) + self.retained_earlier > RETAINED

    def forget(self, columns: dict[ProcessId, int]) -> None:
        """Drop the retained publications, except the last `RETAINED`."""
        surplus = len(self.retained) + self.retained_earlier - RETAINED
        dropped = 0
        for oldest in self.retained:
            surplus -= 1 + len(oldest.earlier)
            if surplus < 0:
                break
            dropped += 1
        self.drop_oldest(dropped, columns)

    def drop_oldest(self, count: int, columns: dict[ProcessId, int]) -> None:
        """Drop the oldest `count` entries of the retransmission buffer."""
        forgotten = self.forgotten
        for oldest in self.retained[:count]:
            column = columns[oldest.origin]
            forgotten[column] = max(forgotten[column], oldest.counter)
            self.retained_earlier -= len(oldest.earlier)
            self.retained_bytes -= oldest.memory
            _add_barriers(self.unsendable, (*oldest.earlier, oldest))
        del self.retained[:count]
        del self.retained_in[:count]

    def delivered(self) -> tuple[int, ...]:
        """Return the counter up to which no publications of each publisher are needed, as flat (key, counter) pairs."""
        return tuple(each for entry in sorted(self.last.items()) for each in entry)

    def lost_to(
        self, delivered: dict[int, int], columns: dict[ProcessId, int], *, fully: bool = False
    ) -> dict[int, int]:
        """Return, by publisher, the counter up to which a subscriber must skip, given its `delivered` counters.

        The subscriber is assumed to get all retained publications.

        The result is empty if nothing that the subscriber lacks is forgotten. Otherwise it is closed under causality.
        For example, b:1 answers a:1 but came first, and only b:1 is forgotten. The barrier of b:2 names b:1 alone. A
        subscriber that skipped only b:1 could deliver b:2 before its cause a:1, so it must skip a:1 too.
        """
        lost = Counters(
            {column: max(self.forgotten[column], self.unsendable.get(column, 0)) for column in sorted(self.last)}
        )
        if all(counter <= delivered.get(column, 0) for column, counter in (lost if fully else self.forgotten).items()):
            return {}
        unsettled = [each for wave in self.retained for each in (*wave.earlier, wave)]
        while skipped := [each for each in unsettled if each.counter <= lost[columns[each.origin]]]:
            unsettled = [each for each in unsettled if each.counter > lost[columns[each.origin]]]
            _add_barriers(lost, skipped)
        # Limit each counter to the publications delivered here, since this process does not know all causes of later
        # ones.
        return {
            column: min(counter, self.last[column]) for column, counter in lost.items() if counter and self.last[column]
        }

    def skip(self, lost: dict[int, int], columns: dict[ProcessId, int]) -> Iterator[Publication]:
        """Skip the publications up to the counters `lost`, and yield the publications that can now be delivered."""
        self._pass_over(lost.items())
        missing = [each for each in (*self.waiting, *self.aside) if each[1] <= lost.get(each[0], 0)]
        return self._deliverable([freed for key in missing for freed in self._freed(key)], columns)

    def _pass_over(self, cut: Iterable[tuple[int, int]]) -> None:
        """Count all publications up to the counters `cut`, which are closed under causality, as delivered."""
        for column, counter in cut:
            self.unsendable[column] = max(counter, self.unsendable.get(column, 0))
            if counter > self.last[column]:
                self.reach(column, counter)

    def set_aside(self, column: int, counter: int, columns: dict[ProcessId, int]) -> list[tuple[int, int]]:
        """Set aside the publications whose cause seems lost, and return their publisher keys and counters."""
        waiting = self.waiting.pop((column, counter))
        moved = {(columns[each.origin], each.counter): each for each in waiting}
        self.aside.setdefault((column, counter), {}).update(moved)
        self.waits.difference_update(moved)
        return list(moved)

    def _deliverable(
        self, ready: list[tuple[Publication, int]], columns: dict[ProcessId, int]
    ) -> Iterator[Publication]:
        """Yield the waiting publications in `ready` that can be delivered, and the ones that they unblock.

        Each is paired with the publisher key (column) of the cause that it waited for.
        """
        for each, came in ready:
            missing = self._missing(each, each.positions[came] + 1)
            if missing is not None:
                self.waiting.setdefault(missing, []).append(each)
                continue
            column = columns[each.origin]
            self.waits.remove((column, each.counter))
            if each.counter <= self.last[column]:
                ready.extend(self._freed((column, each.counter)))
                continue
            yield self._delivered(each, column)
            ready.extend(self._freed((column, each.counter)))

    def _delivered(self, publication: Publication, column: int) -> Publication:
        self.last[column] = publication.counter
        if column <= SLOT_MASK:
            self._begun |= 1 << column
        if self.joining:
            for recent in self.joining.values():
                recent[column] = publication.counter
        return publication

    def _freed(self, dot: tuple[int, int]) -> list[tuple[Publication, int]]:
        freed = self.waiting.pop(dot, None) or []
        if self.aside:
            aside = self.aside.pop(dot, {})
            self.waits.update(aside)
            freed += aside.values()
        return [(each, dot[0]) for each in freed]

    def _missing(self, publication: Publication, start: int = 0) -> tuple[int, int] | None:
        """Return an undelivered direct dependency of `publication`, checking from entry `start` on (CHECKCB)."""
        past = publication.past
        last = self.last
        if len(past) <= 2 * _SHORT_BARRIER:
            for at in range(2 * start, len(past), 2):
                if last[past[at]] < past[at + 1]:
                    return past[at], past[at + 1]
            return None
        first_ones = publication.first_ones
        if first_ones & self._begun == first_ones:
            later_ones = publication.later_ones
            if not later_ones:
                return None
            delivered = publication.look_up(last)
            if delivered == later_ones or not any(map(lt, delivered, later_ones)):
                return None
        for pair in islice(publication.pairs, start, None):
            column, counter = pair
            if last[column] < counter:
                return pair
        return None

    def started(self, before: Iterable[tuple[int, int]]) -> list[Publication]:
        """Complete the subscription, skipping up to the counters `before`. Return the later publications received."""
        self._pass_over(before)
        early = self.early
        self.early = {}
        return [publication for (column, counter), publication in early.items() if counter > self.last[column]]

    def stopped(self) -> None:
        """Drop all undelivered publications, because the application unsubscribes."""
        self.waiting.clear()
        self.waits.clear()
        self.early.clear()
        self.aside.clear()
        self.repair = Repair()

    def held_back(self) -> tuple[tuple[int, int, int], ...]:
        """Return the publications that wait for a missing cause, as ranges: publisher key, first and last counter."""
        ranges: list[tuple[int, int, int]] = []
        for column, counter in sorted(self.waits.union(*self.aside.values())):
            goes_on = ranges and ranges[-1][0] == column and ranges[-1][2] == counter - 1
            first = ranges.pop()[1] if goes_on else counter
            ranges.append((column, first, counter))
        return tuple(ranges)

    def undelivered(self) -> tuple[Publication, ...]:
        """Return the received publications that wait for a cause or for the subscription to complete."""
        waiting = (publication for filed in self.waiting.values() for publication in filed)
        return (*waiting, *self.early.values())

    # ------------------------------------------------------------------ what is published

    def taken(self, tag: Tag) -> None:
        """Record that the application has consumed `tag`, on which its next publications depend (paper, line 94)."""
        taken = self._taken
        taken.append(tag)
        if len(taken) > len(self.last) + _SHORT_BARRIER:
            self._settle()

    @property
    def barrier(self) -> dict[ProcessId, int]:
        """The next publication's direct dependencies. They outlive a subscription, as the application's state does."""
        if self._taken:
            self._settle()
        return self._barrier

    def _settle(self) -> None:
        barrier = self._barrier
        for tag in self._taken:
            context = tag.context
            for origin, counter in context if len(context) <= _SHORT_BARRIER else barrier.items() & context:
                if barrier.get(origin) == counter:
                    del barrier[origin]
            barrier[tag.origin] = tag.counter
        self._taken.clear()

    def tables(self) -> dict[str, int]:
        """Return the size of each table that must be empty when the protocol is idle."""
        return {
            "waiting": len(self.waiting),
            "waits": len(self.waits),
            "early": len(self.early),
            "joining": len(self.joining),
            "queue": len(self.queue),
        }


def _add_barriers(counters: dict[int, int], publications: Iterable[Publication]) -> None:
    """Raise `counters`, by publisher, so that they cover the direct causes of `publications`."""
    for past in map(attrgetter("past"), publications):
        for column, counter in (past,) if len(past) == 2 else zip(past[::2], past[1::2], strict=True):
            if column not in counters or counter > counters[column]:
                counters[column] = counter
