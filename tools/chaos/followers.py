"""`python -m chaos.followers`: three replicas and many followers on the virtual network, under faults.

Each second one follower in a hundred is replaced, and as many lose their link in silence. Members die with writes that
only their followers have, a partition takes a member and a third of the followers, and at last a member is evicted.
Before that, a member is restarted in order, and some writes reach their member only after they have failed.

The checker sees only what an application can read. Each write sets a key `log/NUMBER`, beside an operation whose merge
depends on what it has seen. The checker notes which numbers its writer could read. `--control` switches one rule of the
product off, and the run must then fail. The exit status is 1 if a check fails.
"""

import argparse
import asyncio
import logging
import random
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from typing import Any, Final
from unittest import mock

from causalcast import CausalcastError
from causalcast.datatypes import Change, Follower, Replica, SharedMap, WriteError
from causalcast.datatypes.documents import stream
from causalcast.datatypes.documents.follower_document import FollowerDocument
from causalcast.datatypes.followers.writes import WriteQueue
from causalcast.runtime.transport import endpoint
from causalcast.testing import Cluster

MEMBERS: Final = "paris", "tokyo", "lima"
AGE_SLACK_S: Final = 15.0
"""An age may be so much below the truth."""
STEP_S: Final = 0.25


class Checker:
    """What each copy has shown, as a bit for each write, and the faults in that."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.faults = Counter[str]()
        self.deliveries = 0
        self.has: dict[str, int] = {}
        self.outcomes: dict[int, str] = {}
        self.may_vanish = 0
        """The writes that no member has but one that is about to be evicted."""
        self._now = now
        self._causes: list[int] = []
        self._failed: set[int] = set()
        self._at_majority: dict[int, float] = {}

    def begin_write(self, writer: str) -> int:
        """Return the number of a write that `writer` makes now."""
        self._causes.append(self.has[writer])
        return len(self._causes) - 1

    def watch(self, name: str, copy: Replica | Follower) -> None:
        """Check a new process's copy now, and after each change."""

        def changed(change: Change) -> None:
            if len(change.paths[0]) == 1:  # a new copy
                self._read(name, copy)
                return
            number = int(change.paths[0][1])
            self.deliveries += 1
            self._fault("a write was made after it had failed", change.local and number in self._failed)
            self._fault("an effect came before its cause", self._causes[number] & ~self.has[name])
            self._fault("a write was applied twice", self.has[name] >> number & 1)
            self.has[name] |= 1 << number

        self.has[name] = 0
        self._read(name, copy)
        copy.subscribe(changed, "log")

    def check_ages(self, followers: dict[str, Follower]) -> None:
        """Check that no follower lacks a write which a majority has had for longer than its age admits."""
        one, two, three = (self.has[name] for name in MEMBERS)
        at_majority = one & two | one & three | two & three
        for number in range(len(self._causes)):
            if at_majority >> number & 1:
                self._at_majority.setdefault(number, self._now())
        old = {number: at for number, at in self._at_majority.items() if at < self._now() - AGE_SLACK_S}
        all_old = sum(1 << number for number in old)
        for name, follower in followers.items():
            if lacking := all_old & ~self.has[name]:
                since = min(at for number, at in old.items() if lacking >> number & 1)
                self._fault("an age is too low", follower.age < self._now() - since - AGE_SLACK_S)

    def check_end(self, truth: dict[str, Any], copies: list[Replica | Follower]) -> None:
        """Check the final values against what each writer was told."""
        for copy in copies:
            self._fault("a copy differs at the end", copy.value != truth)
        self._fault("a write was made twice", truth["writes"] != len(truth["log"]))
        for number, outcome in self.outcomes.items():
            is_there = str(number) in truth["log"]
            self._fault("a refused write was made", outcome == "refused" and is_there)
            is_kept = is_there or self.may_vanish >> number & 1
            self._fault("a confirmed write is gone", outcome == "confirmed" and not is_kept)

    def confirmed(self, writer: str, number: int) -> None:
        """Note that a follower's write has returned."""
        self.outcomes[number] = "confirmed"
        self._fault("a writer did not read its write", not self.has[writer] >> number & 1)

    def failed(self, number: int, error: WriteError) -> None:
        """Note that a follower's write has raised."""
        self.outcomes[number] = "unknown" if error.delivered else "refused"
        self._failed.add(number)

    def check_restart(self, numbers: range) -> None:
        """Check the writes that were begun while a member was restarted in order."""
        self._fault("a restart has failed a write", not self._failed.isdisjoint(numbers))

    @property
    def begun(self) -> int:
        """The number of writes so far."""
        return len(self._causes)

    def _read(self, name: str, copy: SharedMap) -> None:
        numbers = [int(key) for key in copy.map("log")]
        has = sum(1 << number for number in numbers)
        self._fault("a copy went back", self.has[name] & ~has & ~self.may_vanish)
        self._fault("an effect came before its cause", any(self._causes[number] & ~has for number in numbers))
        self.has[name] = has

    def _fault(self, name: str, has_happened: object) -> None:
        if has_happened:
            self.faults[name] += 1


def operate(copy: SharedMap, number: int, area_name: str, draw: random.Random) -> None:
    """Make the operations of one write. The area changes with time, so that no later write hides a wrong merge."""
    copy.map("log")[str(number)] = True
    copy.counter("writes").increment()
    area = copy.map("areas").map(area_name)
    area.multi_value_register("last").set(number)
    text = area.text("text")
    element = draw.randrange(3)
    edits: list[Callable[[], object]] = [
        lambda: area.set("tags").add(element),
        lambda: area.set("tags").discard(element),
        lambda: area.set("bans", remove_wins=True).add(element),
        lambda: area.set("bans", remove_wins=True).discard(element),
        lambda: area.counter("count").increment(number),
        lambda: area.counter("count").reset(),
        lambda: area.map("inner").update({str(element): number}),
        lambda: area.discard("inner"),
        lambda: area.sequence("cards").insert_map(0, {"number": number}),
        lambda: text.insert(len(text) // 2, f"<{number}>"),
        lambda: text.__delitem__(slice(element, element + 2)),
    ]
    draw.choice(edits)()


class Fleet:
    """One run."""

    def __init__(self, cluster: Cluster, size: int, rate: float) -> None:
        self.checker = Checker(cluster.network.loop.time)
        self._cluster = cluster
        self._draw = cluster.random
        self._size = size
        self._rate = rate
        self._members: dict[str, Replica] = {}
        self._followers: dict[str, Follower] = {}
        self._started = 0
        self._writes: list[asyncio.Task[None]] = []

    def run(self) -> None:
        """Go through all faults, and check the end."""
        cluster = self._cluster
        for name in MEMBERS:
            self._enter(name, cluster.replica(name, followers="write"))
        self._start_followers(self._size)
        self._restart_in_order("tokyo")
        self._delay_writes()
        self._live(6)
        self._die_with_last_writes("paris")
        self._live(8)
        cluster.heal()
        self._enter("paris", cluster.restart("paris"))
        self._live(4)
        self._replace(self._size * 3 // 10)
        side = ["tokyo", *self._draw.sample(list(self._followers), self._size // 3)]
        cluster.partition(side)
        self._live(25, churn=False)
        self._kill("tokyo")
        cluster.heal()
        self._live(6)
        self._enter("tokyo", cluster.restart("tokyo"))
        self._live(6)
        self._die_with_last_writes("lima")
        self._live(8)
        cluster.advance(25)
        self.checker.may_vanish = self.checker.has["lima"] & ~self.checker.has["paris"]
        self._members["paris"].evict("lima")
        cluster.advance(40)
        for task in self._writes:
            task.result()
        self.checker.check_end(self._members["paris"].value, [*self._members.values(), *self._followers.values()])

    def _enter(self, name: str, replica: Replica) -> None:
        self._members[name] = replica
        self.checker.watch(name, replica)

    def _kill(self, name: str) -> None:
        del self._members[name]
        self._cluster.kill(name)

    def _restart_in_order(self, name: str) -> None:
        """Restart a member while its followers write, once they are older than all their timeouts."""
        self._cluster.advance(30)
        first = self.checker.begun
        followers = [each for each, follower in self._followers.items() if follower.member == name]
        self._cluster.run(self._members.pop(name).close())
        for each in followers:
            self._begin_write(each)
        self._live(1, churn=False)
        self._enter(name, self._cluster.restart(name))
        self._cluster.advance(6)
        # With a shorter tail, these very writes can leave a follower too far behind, and its member then drops it.
        if self.checker.begun - first < stream.TAIL_FRAMES:
            self.checker.check_restart(range(first, self.checker.begun))

    def _delay_writes(self) -> None:
        """Hold back writes on their way to a member, some for longer than their followers wait."""
        for name in self._draw.sample(list(self._followers), 4):
            self._cluster.stall(name, self._followers[name].member, self._draw.choice([3, 12, 12]))
            self._begin_write(name)
        with mock.patch.object(endpoint, "SILENCE_S", 60):  # a member that is paused drops no follower
            self._cluster.advance(15)

    def _die_with_last_writes(self, name: str) -> None:
        """Cut a member off from the others, let it write, and kill it."""
        for other in set(MEMBERS) - {name}:
            self._cluster.cut(name, other)
            self._cluster.cut(other, name)
        for _ in range(4):
            self._begin_write(name)
            self._live(0.5)
        self._kill(name)

    def _start_followers(self, count: int) -> None:
        names = [f"follower{number}" for number in range(self._started, self._started + count)]
        self._started += count
        for name, follower in zip(names, self._cluster.followers(names), strict=True):
            self._followers[name] = follower
            self.checker.watch(name, follower)

    def _replace(self, count: int) -> None:
        for name in self._draw.sample(list(self._followers), count):
            del self._followers[name]
            self._cluster.kill(name)
        self._start_followers(count)

    def _live(self, seconds: float, *, churn: bool = True) -> None:
        """Let time pass while members and followers write."""
        for _ in range(round(seconds / STEP_S)):
            for _ in range(self._occurrences(self._rate)):
                writers = self._members if self._draw.random() < 0.5 else self._followers
                self._begin_write(self._draw.choice(list(writers)))
            if churn and (count := self._occurrences(self._size / 100)):
                self._replace(count)
                for name in self._draw.sample(list(self._followers), count):
                    if member := self._followers[name].member:
                        self._cluster.stall(name, member, self._draw.uniform(3, 30))
            self._cluster.advance(STEP_S)
            self.checker.check_ages(self._followers)

    def _occurrences(self, each_second: float) -> int:
        """Return how often something happens in one step."""
        return int(each_second * STEP_S + self._draw.random())

    def _begin_write(self, name: str) -> None:
        self._writes.append(self._cluster.network.loop.create_task(self._write(name)))

    async def _write(self, name: str) -> None:
        checker = self.checker
        number = checker.begin_write(name)
        area = str(int(self._cluster.network.loop.time() // 8))
        if name in self._members:
            with suppress(CausalcastError), self._members[name].batch():
                operate(self._members[name], number, area, self._draw)
        elif name in self._followers:
            follower = self._followers[name]
            try:
                async with follower.batch():
                    operate(follower, number, area, self._draw)
                checker.confirmed(name, number)
            except WriteError as error:
                checker.failed(number, error)


def _without_ahead() -> AbstractContextManager[object]:
    apply_record = FollowerDocument._apply_record
    return mock.patch.object(
        FollowerDocument,
        "_apply_record",
        lambda self, record, batch, _: apply_record(self, record, batch, record.missed),
    )


def _without_catch_up() -> AbstractContextManager[object]:
    return mock.patch.object(stream.StreamTail, "start_for", lambda self, _: (self.end, self.position()))


def _going_back() -> AbstractContextManager[object]:
    way_to = FollowerDocument.way_to
    return mock.patch.object(
        FollowerDocument, "way_to", lambda *arguments: "copy" if (way := way_to(*arguments)) == "none" else way
    )


def _without_deadlines() -> AbstractContextManager[object]:
    note_time = WriteQueue.note_time
    return mock.patch.object(WriteQueue, "note_time", lambda self, now_us: note_time(self, 2 * now_us))


def _without_time_of_pause() -> AbstractContextManager[object]:
    return mock.patch.object(WriteQueue, "pause", lambda self: setattr(self, "_link", None))


CONTROLS: Final[dict[str, Callable[[], AbstractContextManager[object]]]] = {
    "ahead": _without_ahead,
    "catch-up": _without_catch_up,
    "never-back": _going_back,
    "lost": lambda: mock.patch.object(FollowerDocument, "_is_lost", return_value=False),
    "causes": lambda: mock.patch.object(FollowerDocument, "is_ahead_by_writes", False),
    "deadline": _without_deadlines,
    "restart": _without_time_of_pause,
}
"""Each switches one rule off."""


def run(seed: int, size: int, *, rate: float = 6, tail: int = stream.TAIL_FRAMES, control: str = "") -> Checker:
    """Make one run, and return its checker. Members keep `tail` frames, so a low number forces copies."""
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(stream, "TAIL_FRAMES", tail))
        if control:
            stack.enter_context(CONTROLS[control]())
        fleet = Fleet(stack.enter_context(Cluster(seed)), size, rate)
        fleet.run()
    return fleet.checker


def main() -> None:
    """Parse the command line, and run."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--followers", type=int, default=1000)
    parser.add_argument("--rate", type=float, default=2, help="writes a second")
    parser.add_argument("--tail", type=int, default=stream.TAIL_FRAMES, help="frames that a member keeps")
    parser.add_argument("--control", choices=CONTROLS, default="")
    options = parser.parse_args()
    logging.disable()
    checker = run(options.seed, options.followers, rate=options.rate, tail=options.tail, control=options.control)
    print(f"{checker.deliveries:,} deliveries; followers' writes: {dict(Counter(checker.outcomes.values()))}")
    print(
        f"{checker.may_vanish.bit_count()} writes were lost in the eviction; faults: {dict(checker.faults) or 'none'}"
    )
    sys.exit(bool(checker.faults))


if __name__ == "__main__":
    main()
