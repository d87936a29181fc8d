"""How and when `flush` and `close` end, for each thing that can happen to a bus before and during the call.

A story is a list of steps, which are the methods of `Story`. The steps after a `|` come during the call, one a second.
"""

import asyncio
import math
import time
from types import SimpleNamespace

import pytest

from causalcast import LastHolderError
from causalcast.protocols.topics import RESERVED
from causalcast.runtime.bus.closing import Closing, ClosingRules
from causalcast.runtime.bus.history import History
from causalcast.runtime.bus.life_cycle import Change, LifeCycle
from tests.clock import run
from tests.runtime.bus.scripted_member import Peer, ScriptedMember, address

NO_ANSWER = "the members do not answer"
UNSENT = "it had never reached a member"
OUT = "it was evicted and has not rejoined"
LOST = "was evicted before any member had acknowledged"
UNCONNECTED = "and none is connected"
LAST = "closes while it is connected to no member"
TEXTS = NO_ANSWER, UNSENT, OUT, LOST, UNCONNECTED, LAST


def kind_of(text):
    return next((each for each in TEXTS if each in text), text)


class Story:
    """The bus `a`, whose group has the member `b`."""

    def __init__(self):
        self.member = ScriptedMember("b")
        self.history = History()
        self.life = LifeCycle()
        self.life.advance(Change.JOIN)
        self.is_worker = False
        self.terminated = set()
        self.peer_start = math.inf
        self.stops = []
        rules = ClosingRules(self.terminated.__contains__, lambda: self.is_worker, frozenset({"quiet"}))
        self.closing = Closing(rules, self.life, self.traffic, lambda: self.peer_start, lambda: "a", str.upper)

    def traffic(self):
        return SimpleNamespace(member=self.member, group=self.member, history=self.history)

    async def stop(self, seconds):
        self.stops.append(round(seconds))

    async def close(self, timeout, *, is_running=True):
        self.life.advance(Change.END)
        try:
            await self.closing.close(timeout, self.stop, is_running=is_running)
        finally:
            assert asyncio.all_tasks() == {asyncio.current_task()}

    def prepare(self, steps):
        before, _, during = steps.partition("|")
        for step in before.split():
            getattr(self, step)()
        for second, step in enumerate(during.split(), 1):
            asyncio.get_running_loop().call_later(second, getattr(self, step))

    async def outcome(self, call):
        """Return the result of `call` or the kind of its error, and the seconds that it has taken."""
        began = time.monotonic()
        try:
            async with asyncio.timeout(12):
                result = await call
        except LastHolderError as error:
            result = kind_of(str(error))
        seconds = round(time.monotonic() - began)
        # A timer that has outlived the call would now fail, and asyncio would log that.
        self.member = ScriptedMember()
        self.life.advance(Change.JOIN)
        await asyncio.sleep(0.3)
        assert asyncio.all_tasks() == {asyncio.current_task()}
        return result, seconds

    # ------------------------------------------------------------------ steps

    def wait(self):
        """Let the open batch end."""
        self.member.end_grant()

    def publish(self):
        member = self.member
        if member.gathered is None:
            self.closing.note_publication(time.monotonic())
            member.has_unacknowledged = not member.has_reached_nobody
            member.gathered = 0
        else:
            member.gathered += 1

    def acknowledge(self):
        self.member.has_unacknowledged = False

    def waive(self):
        self.closing.waive()

    def lift(self):
        """Send an envelope without publications."""
        self.closing.disregard_next_envelope()
        self.member.has_unacknowledged = not self.member.has_reached_nobody

    def evict(self):
        self.member.is_evicted = True

    def notice(self):
        """Let the bus notice its eviction, and open the next member. That is connected, but not admitted yet."""
        self.life.advance(Change.EVICTION)
        self.member = ScriptedMember("b")

    def lose(self):
        self.closing.note_loss()

    def rejoin(self):
        self.life.rejoins += 1
        self.life.advance(Change.JOIN)

    def apart(self):
        """Let the member have reached nobody on its list."""
        self.member = ScriptedMember()
        self.member.has_reached_nobody = True

    def keep_all(self):
        self.member.delivers_to_every_late_peer = True

    def search(self):
        self.member.search_s = 2

    def start_peer(self):
        self.peer_start = time.monotonic()

    def connect(self):
        self.member.others["b"] = Peer(address("b"))
        self.member.has_connected = True
        self.member.has_reached_nobody = False

    def disconnect(self):
        self.member.disconnect("b")

    def age(self):
        self.member.disconnected_at -= 60

    def leave(self):
        del self.member.others["b"]
        self.member.disconnected_at = time.monotonic()

    def refuse(self):
        self.member.refusing.add(address("b"))

    def give_up(self):
        self.member.others["b"].evicted_s = 1.0

    def free_slot(self):
        self.terminated.add("b")

    def work(self):
        self.is_worker = True


def outcome_of(steps, call):
    async def main():
        story = Story()
        story.prepare(steps)
        return await story.outcome(call(story))

    return run(main())


def logged(caplog):
    return [kind_of(each.getMessage()) for each in caplog.records]


@pytest.mark.parametrize(
    ("steps", "verdict", "seconds"),
    [
        ("", True, 0),
        ("apart", True, 0),
        ("evict notice", True, 0),
        ("publish", NO_ANSWER, 5),
        ("publish | acknowledge", True, 1),
        ("publish acknowledge", True, 0),
        # Only publications count, including those of an open batch.
        ("lift", True, 0),
        ("publish waive", True, 0),
        ("publish waive publish", NO_ANSWER, 5),
        ("publish lift", NO_ANSWER, 5),
        ("publish acknowledge lift", True, 0),
        ("publish acknowledge publish lift", NO_ANSWER, 5),
        # The others have ended.
        ("publish | disconnect", NO_ANSWER, 5),
        ("publish | leave", False, 1),
        ("publish free_slot | disconnect", False, 1),
        ("publish disconnect refuse", NO_ANSWER, 5),
        ("publish disconnect give_up", NO_ANSWER, 5),
        ("publish disconnect refuse | give_up", False, 1),
        # The bus is evicted.
        ("publish acknowledge evict", NO_ANSWER, 5),
        ("publish acknowledge evict lift acknowledge", NO_ANSWER, 5),
        ("publish | evict notice", OUT, 5),
        ("publish | evict notice rejoin", True, 3),
        ("publish | evict notice lose rejoin", LOST, 4),
        ("publish evict notice lift acknowledge | lose rejoin", LOST, 2),
        ("publish evict notice lose rejoin lift acknowledge", LOST, 0),
        ("publish evict notice lose rejoin publish acknowledge", True, 0),
        ("publish waive evict notice lose rejoin", True, 0),
        ("publish evict notice apart | rejoin", True, 1),
        ("evict notice apart rejoin publish", True, 0),
        # The bus has started apart.
        ("apart publish", UNSENT, 5),
        ("apart publish lift", UNSENT, 5),
        ("apart keep_all publish", UNSENT, 5),
        ("apart keep_all publish | start_peer connect", True, 2),
        ("apart start_peer publish | connect", True, 1),
        ("apart start_peer publish publish | connect", NO_ANSWER, 5),
        ("apart publish | start_peer connect", UNSENT, 5),
        ("apart publish wait start_peer publish | connect", UNSENT, 5),
    ],
)
def test_flush_returns_only_on_evidence_and_otherwise_says_what_it_lacks(steps, verdict, seconds):
    assert outcome_of(steps, lambda story: story.closing.flush(None)) == (verdict, seconds)


@pytest.mark.parametrize(
    ("steps", "is_acknowledged"),
    [
        ("", True),
        ("publish", False),
        ("publish waive", True),
        ("publish acknowledge", True),
        ("publish acknowledge evict", False),
        ("publish acknowledge evict notice", False),
        ("apart publish", False),
    ],
)
def test_all_counts_as_acknowledged_exactly_if_a_flush_would_not_wait(steps, is_acknowledged):
    async def call(story):
        return story.closing.is_all_acknowledged

    assert outcome_of(steps, call) == (is_acknowledged, 0)


@pytest.mark.parametrize(
    ("steps", "verdict", "seconds"),
    [
        ("publish", NO_ANSWER, 7),
        ("publish | acknowledge", True, 1),
        ("publish leave", False, 0),
        ("publish acknowledge leave", False, 0),
        ("publish disconnect", False, 3),
        ("publish disconnect age", False, 0),
        ("publish | disconnect", False, 4),
        ("publish disconnect | wait connect wait acknowledge", True, 4),
        ("publish evict notice apart", OUT, 7),
        ("publish evict notice apart | connect rejoin", True, 2),
        ("publish evict notice lose rejoin", LOST, 0),
    ],
)
def test_a_sender_waits_only_while_another_process_can_acknowledge(steps, verdict, seconds, caplog):
    assert outcome_of(steps, lambda story: story.closing.flush_if_connected(7)) == (verdict, seconds)
    assert not logged(caplog)


@pytest.mark.parametrize(
    ("steps", "timeout", "error", "warning", "seconds", "seconds_to_leave"),
    [
        ("", None, None, None, 0, 5),
        ("publish | acknowledge", None, None, None, 1, 5),
        ("publish | acknowledge", 4, None, None, 1, 3),
        ("publish", None, NO_ANSWER, None, 5, 0),
        ("publish", 2, NO_ANSWER, None, 2, 0),
        ("publish", 0, None, NO_ANSWER, 0, 0),
        ("disconnect", None, None, None, 0, 0),
        ("publish | leave", None, None, None, 1, 0),
        ("publish free_slot | disconnect", None, None, None, 1, 0),
        ("publish disconnect", 2, NO_ANSWER, None, 2, 0),
        ("publish disconnect refuse", 2, None, NO_ANSWER, 2, 0),
        ("evict notice apart", None, None, None, 0, 5),
        ("publish evict notice apart", 2, OUT, None, 2, 0),
        ("publish evict notice lose rejoin", None, None, None, 0, 5),
        ("apart publish", 2, UNSENT, None, 2, 0),
        ("apart publish refuse | start_peer connect leave", 4, UNSENT, None, 4, 0),
        ("apart start_peer publish publish refuse | connect disconnect", 4, None, NO_ANSWER, 4, 0),
        # A worker with subscribers only logs, and soon gives up a member that is not connected.
        ("work publish | acknowledge", None, None, None, 1, 5),
        ("work publish", None, None, NO_ANSWER, 5, 0),
        ("work publish", 2, None, NO_ANSWER, 2, 0),
        ("work publish disconnect", None, None, UNCONNECTED, 3, 0),
        ("work publish evict notice", None, None, OUT, 0, 0),
    ],
)
def test_close_raises_or_logs_a_loss_and_always_stops_the_member(
    steps, timeout, error, warning, seconds, seconds_to_leave, caplog
):
    stops = []

    def call(story):
        story.stops = stops
        return story.close(timeout)

    assert outcome_of(steps, call) == (error, seconds)
    assert logged(caplog) == [warning] * (warning is not None)
    assert stops == [seconds_to_leave]


def test_a_bus_that_has_failed_closes_without_a_flush_and_leaves_in_an_orderly_way(caplog):
    async def call(story):
        story.history.last["a", "t", "t"] = 1
        await story.close(None, is_running=False)
        return story.stops

    assert outcome_of("publish disconnect", call) == ([5], 0)
    assert not logged(caplog)


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize(
    ("steps", "origin", "key", "warns"),
    [
        ("disconnect", "a", "t", True),
        ("disconnect", "c", "t", True),
        ("disconnect", "b", "t", False),
        ("disconnect", "a", "quiet", False),
        ("disconnect", "a", f"{RESERVED}service", False),
        ("", "a", "t", False),
        ("evict notice disconnect", "a", "t", False),
    ],
)
def test_the_last_bus_of_a_partition_warns_if_it_holds_a_publication_that_others_may_lack(
    steps, origin, key, warns, is_kept, caplog
):
    def call(story):
        if is_kept:
            story.member.kept[origin, key] = 1
        else:
            story.history.last[origin, key, key] = 1
        return story.close(None)

    assert outcome_of(steps, call) == (None, 0)
    assert logged(caplog) == [LAST] * warns
    assert (f"a: {LAST} that could forward its messages; if B still run" in caplog.text) == warns


@pytest.mark.parametrize(("timeout", "warns"), [(None, True), (1, True), (0, False)])
def test_a_peer_that_ignores_a_close_counts_as_missed_only_if_the_close_has_waited(timeout, warns, caplog):
    def call(story):
        story.member.others["b"].answers_in_s = math.inf
        story.history.last["a", "t", "t"] = 1
        return story.close(timeout)

    assert outcome_of("", call) == (None, 0)
    assert logged(caplog) == [LAST] * warns


@pytest.mark.parametrize(
    ("steps", "states", "end"),
    [
        ("publish", {"c": ("relayed", "")}, "the secret"),
        ("publish", {"d": ("refused", "wrong secret"), "c": ("silent", "")}, "the secret (C: SILENT; D: WRONG SECRET)"),
        ("publish evict notice", {"c": ("silent", "")}, "the secret"),
    ],
)
def test_the_error_names_each_unreachable_member_with_its_reason(steps, states, end):
    async def call(story):
        story.member.others |= {name: Peer(None, *state) for name, state in states.items()}
        with pytest.raises(LastHolderError, match=r"the last messages of a within 0\.1 s") as caught:
            await story.closing.flush(0.1)
        assert str(caught.value).endswith(end)

    outcome_of(steps, call)
