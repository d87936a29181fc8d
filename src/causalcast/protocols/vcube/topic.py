"""What one process keeps of one topic: who subscribes, what is delivered, what waits.

Source: de Araujo 2019, section 5.5.1 and algorithm 4 (UPDATE, CHECKDELIVERY, CHECKCB), corrected.

* A change of a subscription has a number; of two changes by one process, the later one wins in any order of arrival. As
  printed UPDATE forgets the numbers of members that have left, and an old SUB record brings them back.
* `last` stands for `last_delvs` and `first_rec` in one: the counter up to which publications of a publisher are
  delivered here or were before the subscription. With it CHECKCB (lines 95 to 98) waits for exactly what surely comes.
* A waiting publication is filed under one that it misses, instead of scanning all at every delivery.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum
from itertools import islice
from operator import attrgetter, lt
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from causalcast.protocols.vcube.incarnations import SLOT_MASK, Counters, is_notice
from causalcast.protocols.vcube.messages import SUB
from causalcast.protocols.vcube.recovery.repair import Repair

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from causalcast.model import ProcessId, Tag
    from causalcast.protocols.vcube.messages import Publication
    from causalcast.protocols.vcube.topology.membership import VCube

Operation: TypeAlias = "Publication | int"
"""A publication, or SUB or UNS."""

RETAINED: Final = 1_024
"""Of the publications to a topic a process keeps the last ones, for subscribers that it learns of late."""

_SHORT_BARRIER: Final = 8
"""Up to so many entries, a loop over a barrier is cheaper than the indexes that a `Publication` builds on demand."""


class Stage(IntEnum):
    """Where a process's own subscription is."""

    OUT = 0
    ASKING_ALL = 1
    """SUB is on its way: others may count it in, and it does not know yet whom to send to."""
    COUNTING = 2
    """All know; now it asks what was published before that."""
    IN = 3
    LEAVING = 4
    """UNS is queued or on its way: it still sends on, and delivers nothing."""


class PubSubTopic:
    """One topic at one process.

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

    def __init__(self, name: str, view: int | None = None) -> None:  # noqa: PLR0915 - one for each field
        """With a `view` the process is subscribed from the start, with those."""
        self.name = name
        self.stage = Stage.OUT if view is None else Stage.IN
        self.view = view or 0
        """The set of subscribers that it knows of."""
        self.viewing = view is not None
        """Whether it keeps a view: from its SUB until nothing is on its way through it after its UNS."""
        self.member = view is not None
        """What its last change said."""
        self.changes: dict[int, int] = {}
        """By slot: the number of the last change known of its subscription."""
        self.change = 0
        """The number of the last change of this process's own subscription."""
        self.repair = Repair()
        self.last = Counters()
        """By publisher: everything up to this counter is delivered here, or was before the subscription. `reach` says
        more."""
        self._begun = 0
        """The set of those whose `last` is not 0: most of what a first publication needs is there in one look."""
        self.kept: dict[int, Publication] = {}
        """By publisher: its latest wave. Those before it are everywhere, or it would not have published again."""
        self.fingerprints: dict[int, tuple[int, bytes]] = {}
        """By publisher: the `Publication.fingerprint` of its latest wave that is not kept any more, see `reuse`."""
        self.retained: list[Publication] = []
        """The last ones that came, and its own; `forget` leaves the last `RETAINED`, at twice that by itself."""
        self.retained_earlier = 0
        """How many more publications those in `retained` carry, see `Publication.earlier`."""
        self.retained_bytes = 0
        """The `memory` of all in `retained`."""
        self.retained_in: list[int] = []
        """The period in which each of `retained` came, without those of the present period; see `expiry`."""
        self.unretained: dict[int, tuple[int, int]] = {}
        """By publisher whose kept wave is not retained any more: the wave's counter, and since which period."""
        self.left_for = 0
        """How many periods have ended since the topic was left."""
        self.forgotten = Counters()
        """By publisher: the last one that was retained and is not any more; empty if there is none."""
        self.unsendable: dict[int, int] = {}
        """By publisher: the last one that was skipped here, or is a direct cause of one that is `forgotten`."""
        self.unaware: dict[int, int] = {}
        """By slot of a subscriber: the set of those who may not know of it, for they were not waited for. They are sent
        what is published, and not relied on to send it on."""
        self.untold = 0
        """The set of those that have learnt of this subscriber since its last ASK, which called them unaware."""
        self.bypassed = 0
        """The set of those that its latest wave, or one that it has sent as an heir since, has not waited for."""
        self.asked: dict[int, int] = {}
        """By slot: the number of the ASK that said so last."""
        self.asking = 0
        """Number of the ASK that its subscription waits for."""
        self.finished: dict[int, int] = {}
        """By suspected publisher: up to which counter this process has brought its publications to everyone."""
        self._barrier: dict[ProcessId, int] = {}
        self._taken: list[Tag] = []
        """What the application has taken and `_barrier` does not know yet, at most one for each member."""
        self.waiting: dict[tuple[int, int], list[Publication]] = {}
        """By a missing publication: those filed under it."""
        self.waits: set[tuple[int, int]] = set()
        """All that wait, by column and counter."""
        self.aside: dict[tuple[int, int], dict[tuple[int, int], Publication]] = {}
        """By a missing publication that nobody has: those filed under it, at most what was on its way from publishers
        that are gone."""
        self.early: dict[tuple[int, int], Publication] = {}
        """What came while the subscription was not complete."""
        self.joining: dict[int, dict[int, int]] = {}
        """By slot of one whose subscription is between SUB and ASK: what was delivered here since the SUB."""
        self.queue: deque[Operation] = deque()
        self.busy = False
        """Whether a wave of its own is on its way: the next one waits for its end."""
        self._firsts: tuple[int, ...] | None = None
        self._firsts_of = 0

    def __getstate__(self) -> tuple[None, dict[str, Any]]:
        """With nothing put off: two that differ only in that are the same."""
        self._settle()
        state = {name: getattr(self, name) for name in self.__slots__}
        return None, state | {"last": Counters(sorted(self.last.items())), "kept": dict(sorted(self.kept.items()))}

    @property
    def intended(self) -> bool:
        """Whether the application's last word was to subscribe. A publication is queued only while that holds."""
        if self.queue:
            return not isinstance(last := self.queue[-1], int) or last == SUB
        return self.stage in {Stage.ASKING_ALL, Stage.COUNTING, Stage.IN}

    # ------------------------------------------------------------------ who subscribes

    def changed(self, slot: int, number: int, subscribed: bool) -> None:
        """UPDATE (lines 81 to 87): a process subscribes, or no longer."""
        if number > self.changes.get(slot, -1):
            self.changes[slot] = number
            self.view = self.view | 1 << slot if subscribed else self.view & ~(1 << slot)
            if not subscribed:
                self.unaware.pop(slot, None)
            self._firsts = None

    def assume(self, members: int, *, subscribed: bool = True) -> None:
        """Count `members` as subscribers, or no longer, except for those that have said what they are."""
        members &= ~sum(1 << slot for slot in self.changes)
        self.view = self.view | members if subscribed else self.view & ~members
        self._firsts = None

    def may_have_carried(self, slot: int, epoch_start: int) -> bool:
        """Return whether the member at `slot` may have had publications of this topic in its links.

        `epoch_start` is the `first_notice` of its successor, or 0. News of that one may have overwritten the answer.
        """
        change = self.changes.get(slot, 0)
        has_subscribed = bool(self.view >> slot & 1) or is_notice(change)
        return self.stage is not Stage.IN or has_subscribed or 0 < epoch_start <= change

    def witnesses(self, membership: VCube) -> int:
        """Return the set of those whom a narrow repair asks.

        These are the neighbours in the topic's trees, and the present or former subscribers that the trees leave out.
        """
        neighbours = sum(1 << slot for slot in self.firsts(membership) if slot >= 0)
        former = sum(1 << slot for slot, change in self.changes.items() if is_notice(change)) & ~self.view
        return neighbours | former | self.view & ~self.relied_on(membership)

    def not_reached(self, slot: int, members: int) -> None:
        """Record that `members` may not know that `slot` subscribes."""
        self.unaware.pop(slot, None)
        if members:
            self.unaware[slot] = members
        self._firsts = None

    def words(self) -> tuple[int, ...]:
        """All that is known of subscriptions: slot, number of the last change, 1 if subscribed, ..."""
        return tuple(each for slot, number in self.changes.items() for each in (slot, number, self.view >> slot & 1))

    def begin(self, slot: int) -> None:
        """Forget the view: only this process is known to subscribe."""
        self.view = 1 << slot
        self.viewing = True
        self.member = True
        self.changes.clear()
        self.unaware.clear()
        self.asked.clear()
        self._firsts = None

    def end(self) -> None:
        """The view serves nobody any more."""
        self.view = 0
        self.viewing = False
        self.changes.clear()
        self.unaware.clear()
        self.asked.clear()
        self._firsts = None

    def relied_on(self, membership: VCube) -> int:
        """The set of those who are relied on to send publications on."""
        relied_on = membership.correct
        for members in self.unaware.values():
            relied_on &= ~members
        return relied_on

    def firsts(self, membership: VCube) -> tuple[int, ...]:
        """For each cluster of this process the first subscriber that is relied on, or -1."""
        if self._firsts is None or self._firsts_of != membership.correct:
            self._firsts_of = membership.correct
            self._firsts = membership.firsts(self.view & self.relied_on(membership) if self.unaware else self.view)
        return self._firsts

    # ------------------------------------------------------------------ what is delivered

    def waits_or_set_aside(self, publication: Publication, dot: tuple[int, int]) -> bool:
        """Whether this publication has come and is not delivered."""
        return dot in self.waits or (
            bool(self.aside) and any(dot in self.aside.get(cause, ()) for cause in publication.pairs)
        )

    def arrived(
        self, publication: Publication, dot: tuple[int, int], columns: dict[ProcessId, int]
    ) -> Sequence[Publication]:
        """What can be delivered now that `publication`, not known before, has come."""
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
        """Whether a delivery can set nothing free, and no other member's subscription needs a record of it."""
        return not (self.waiting or self.waits or self.aside or self.joining or self.unaware)

    def reach(self, column: int, counter: int) -> None:
        """Everything of this publisher up to `counter` is delivered, or was before the subscription."""
        self.last[column] = counter
        if column <= SLOT_MASK:
            self._begun |= 1 << column

    def retain(self, publication: Publication, columns: dict[ProcessId, int], *, keeps_all: bool = False) -> None:
        """Keep it for subscribers that this process learns of late. With `keeps_all`, `RETAINED` does not apply."""
        retained = self.retained
        retained.append(publication)
        self.retained_earlier += len(publication.earlier)
        self.retained_bytes += publication.memory
        if not keeps_all and len(retained) + self.retained_earlier >= 2 * RETAINED:
            self.forget(columns)

    def drop_wave(self, column: int) -> None:
        """Keep only the fingerprint of a publisher's latest wave."""
        wave = self.kept.pop(column)
        if wave.counter > self.fingerprints.get(column, (0,))[0]:
            self.fingerprints[column] = wave.fingerprint

    @property
    def retains_many(self) -> bool:
        """Whether more than `RETAINED` publications are retained."""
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
        """Drop the first `count` of `retained`."""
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
        """Column, counter, ...: up to where publications are delivered, or were before the subscription."""
        return tuple(each for entry in sorted(self.last.items()) for each in entry)

    def lost_to(
        self, delivered: dict[int, int], columns: dict[ProcessId, int], *, fully: bool = False
    ) -> dict[int, int]:
        """Return, by publisher, up to where a subscriber must skip that has `delivered` so much and gets `retained`.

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
        # Of a publication that is not delivered here, this process does not know all causes.
        return {
            column: min(counter, self.last[column]) for column, counter in lost.items() if counter and self.last[column]
        }

    def skip(self, lost: dict[int, int], columns: dict[ProcessId, int]) -> Iterator[Publication]:
        """Wait no longer for the publications up to `lost`, by publisher. Yields what can be delivered now."""
        self._pass_over(lost.items())
        missing = [each for each in (*self.waiting, *self.aside) if each[1] <= lost.get(each[0], 0)]
        return self._deliverable([freed for key in missing for freed in self._freed(key)], columns)

    def _pass_over(self, cut: Iterable[tuple[int, int]]) -> None:
        """Count all up to `cut`, which is closed under causality, as delivered."""
        for column, counter in cut:
            self.unsendable[column] = max(counter, self.unsendable.get(column, 0))
            if counter > self.last[column]:
                self.reach(column, counter)

    def set_aside(self, column: int, counter: int, columns: dict[ProcessId, int]) -> list[tuple[int, int]]:
        """Expect no longer that what waits for this publication can be delivered; returns its columns and counters."""
        waiting = self.waiting.pop((column, counter))
        moved = {(columns[each.origin], each.counter): each for each in waiting}
        self.aside.setdefault((column, counter), {}).update(moved)
        self.waits.difference_update(moved)
        return list(moved)

    def _deliverable(
        self, ready: list[tuple[Publication, int]], columns: dict[ProcessId, int]
    ) -> Iterator[Publication]:
        """Of these, all of which wait, what can be delivered, and what that sets free. Beside each is the column of the
        one that it waited for.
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
        """CHECKCB: a publication in the barrier that is not delivered yet. Entries before `start` are known to be."""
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
        """The subscription is complete: `before` is what was published until then. What came since, to be looked at."""
        self._pass_over(before)
        early = self.early
        self.early = {}
        return [publication for (column, counter), publication in early.items() if counter > self.last[column]]

    def stopped(self) -> None:
        """Drop all that waits, because the application unsubscribes."""
        self.waiting.clear()
        self.waits.clear()
        self.early.clear()
        self.aside.clear()
        self.repair = Repair()

    def held_back(self) -> tuple[tuple[int, int, int], ...]:
        """Return what waits or is set aside, as ranges: column, first counter, last counter."""
        ranges: list[tuple[int, int, int]] = []
        for column, counter in sorted(self.waits.union(*self.aside.values())):
            goes_on = ranges and ranges[-1][0] == column and ranges[-1][2] == counter - 1
            first = ranges.pop()[1] if goes_on else counter
            ranges.append((column, first, counter))
        return tuple(ranges)

    def undelivered(self) -> tuple[Publication, ...]:
        """All that has come and is not delivered."""
        waiting = (publication for filed in self.waiting.values() for publication in filed)
        return (*waiting, *self.early.values())

    # ------------------------------------------------------------------ what is published

    def taken(self, tag: Tag) -> None:
        """The application has taken the publication of this tag: its own will depend on it (line 94)."""
        taken = self._taken
        taken.append(tag)
        if len(taken) > len(self.last) + _SHORT_BARRIER:
            self._settle()

    @property
    def barrier(self) -> dict[ProcessId, int]:
        """What the next publication directly depends on. It outlives a subscription: the application remembers."""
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
        """The sizes of what must be empty at rest."""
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
