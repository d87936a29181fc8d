"""Which hellos, suspicions and probes give the subscriptions of a bus a gap for members behind a partition."""

import asyncio
import math
import time

import pytest

from causalcast import MembershipChanged
from causalcast.runtime.bus.fence import Fence, Verdict
from causalcast.runtime.bus.peer_watch import PRESUMED_MEMBERS, PeerWatch
from causalcast.runtime.bus.suspects import RETURN_S
from causalcast.runtime.envelope import SINGLE
from causalcast.runtime.transport.frames import BusClocks
from causalcast.runtime.transport.port_probes import PROBED_PORTS
from tests.clock import run
from tests.runtime.bus.scripted_member import Peer, ScriptedMember, address

OWN_ID = 1
FIRST = 2
SUCCESSOR = 3


def new_fence(number):
    return Fence(number, lambda: int(time.monotonic() * 1e9), int)


class Watcher:
    """The bus `a` with its peers `b` and `c`. It also stands for the table of its subscriptions."""

    def __init__(self):
        self.member = ScriptedMember("b", "c")
        self.fence = new_fence(OWN_ID)
        self.watch = PeerWatch(self.fence, self)
        self.has_subscription = True
        self.gaps = []

    def announce_gap(self, key, reason):
        self.gaps.append((key, reason))

    def hello(self, name, process, age_s=0):
        self.watch.learn(f"{name}+0123456{process}", BusClocks(process, 1, 1, age_s * 10**9, b""))

    def note(self, **fields):
        self.watch.note(MembershipChanged(**fields), self.member)

    def silence(self, *names, alone=False):
        for name in names:
            self.member.disconnect(name)
        self.note(silent=names, alone=alone)

    async def gaps_after_deploy(self, name="b"):
        """Return the number of gaps once a successor has come, after a minute."""
        await asyncio.sleep(60)
        self.hello(name, SUCCESSOR)
        await asyncio.sleep(RETURN_S + 1)
        return len(self.gaps)


@pytest.fixture
def play(caplog):
    """Run a coroutine function on a `Watcher`. No timer or task of the watch may fail."""

    async def main(story):
        await story(Watcher())

    yield lambda story: run(main(story))
    assert not caplog.get_records("call")


def test_each_deploy_behind_a_partition_gives_all_topics_one_gap_once_the_others_could_have_returned(play):
    async def story(bus):
        for earlier in range(2):
            bus.hello("b", FIRST)
            bus.silence("b", "c")
            await asyncio.sleep(60)
            bus.hello("b", SUCCESSOR)
            await asyncio.sleep(RETURN_S - 1)
            assert len(bus.gaps) == earlier
            await asyncio.sleep(2)
            assert bus.gaps[earlier:] == [
                ("", "b has terminated while it was unreachable, so its last messages may be lost")
            ]

    play(story)


@pytest.mark.parametrize("sign", ["back", "left", "refusal", "hello", "hello of a group", "eviction", "same host"])
def test_any_sign_that_the_silence_was_no_partition_spares_the_gap(sign, play):
    async def story(bus):
        if sign == "refusal":
            bus.member.refusing.add(address("c"))
        elif sign == "same host":
            bus.member.others["c"].address = address("b")
        bus.silence("b", "c")
        if sign in ("back", "left"):
            bus.note(**{sign: ("c+01234567",)})
        elif sign == "hello":
            bus.hello("c", FIRST, age_s=100)
        elif sign == "hello of a group":
            bus.watch.learn("c+01234567", None)
        elif sign == "eviction":
            bus.watch.member_was_evicted()
        assert await bus.gaps_after_deploy() == 0

    play(story)


@pytest.mark.parametrize(("reached", "gaps"), [("", 1), ("x", 1), ("xy", 0)])
def test_only_a_bus_without_a_majority_gets_the_gap(reached, gaps, play):
    async def story(bus):
        bus.member.others |= {name: Peer(address(name)) for name in reached}
        bus.silence("b", "c")
        assert await bus.gaps_after_deploy() == gaps

    play(story)


def test_members_without_an_address_count_as_separate_hosts_and_are_not_probed(play):
    async def story(bus):
        bus.member.others = {"b": Peer(None), "c": Peer(None)}
        bus.silence("b", "c")
        assert await bus.gaps_after_deploy() == 1
        assert not bus.member.probed

    play(story)


@pytest.mark.parametrize("name", ["a", "c"], ids=["this bus", "a reachable member"])
def test_the_predecessor_of_a_running_member_is_no_suspect(name, play):
    async def story(bus):
        bus.member.others[f"{name}+89abcdef"] = Peer(address("elsewhere"))
        bus.silence("b", f"{name}+89abcdef")
        assert await bus.gaps_after_deploy() == 0

    play(story)


@pytest.mark.parametrize(
    ("silent", "is_alone", "meets_survivor", "gaps"),
    [
        ("b", True, False, 1),
        ("b", False, False, 0),
        ("", True, False, 0),
        ("b", True, True, 0),
        ("bc", True, True, 1),
    ],
)
def test_a_bus_that_loses_its_last_neighbour_presumes_the_other_members_unreachable(
    silent, is_alone, meets_survivor, gaps, play
):
    async def story(bus):
        bus.member.others = {name: Peer(address(name)) for name in silent}
        bus.member.book = {name: address(name) for name in "bc"}
        bus.silence(*silent, alone=is_alone)
        if meets_survivor:
            bus.hello("x", FIRST, age_s=100)
        assert await bus.gaps_after_deploy() == gaps

    play(story)


def test_probes_are_bounded_and_later_suspects_are_probed_again(play):
    async def story(bus):
        bus.member.others = {f"m{number}": Peer(address(f"m{number}")) for number in range(PROBED_PORTS + 5)}
        bus.silence(*bus.member.others)
        await asyncio.sleep(1)
        assert len(bus.member.probed) == PROBED_PORTS
        bus.member.probed.clear()
        bus.member.book = {f"known{number}": address(f"known{number}") for number in range(PRESUMED_MEMBERS + 5)}
        bus.member.others = {"b": Peer(address("b"))}
        bus.silence("b", alone=True)
        await asyncio.sleep(1)
        assert len(bus.member.probed) == PRESUMED_MEMBERS

    play(story)


def test_a_name_that_is_replaced_twice_before_its_verdict_gives_one_gap(play):
    async def story(bus):
        bus.silence("b", "c")
        await asyncio.sleep(60)
        bus.hello("b", FIRST)
        bus.silence("b")
        await asyncio.sleep(RETURN_S - 1)
        bus.hello("b", SUCCESSOR)
        await asyncio.sleep(RETURN_S + 1)
        assert len(bus.gaps) == 1

    play(story)


def test_a_hello_before_the_silence_does_not_hasten_the_verdict(play):
    async def story(bus):
        bus.hello("b", FIRST)
        bus.silence("b", "c")
        await asyncio.sleep(RETURN_S - 1)
        bus.hello("b", SUCCESSOR)
        await asyncio.sleep(RETURN_S - 1)
        assert not bus.gaps

    play(story)


def test_nothing_is_probed_or_announced_after_the_stop(play):
    async def story(bus):
        bus.silence("b", "c")
        await asyncio.sleep(60)
        bus.hello("b", SUCCESSOR)
        bus.member.probed.clear()
        bus.silence("c")
        (probe,) = bus.watch.stop()
        await asyncio.sleep(RETURN_S + 1)
        assert probe.cancelled()
        assert bus.member.probed == bus.gaps == []

    play(story)


def test_the_first_start_of_a_peer_is_that_of_the_oldest_other_process(play):
    async def story(bus):
        bus.hello("a", OWN_ID, age_s=50)
        assert bus.watch.first_peer_start == math.inf
        for age_s, oldest_s in (10, 10), (30, 30), (20, 30):
            bus.hello("b", FIRST, age_s)
            assert time.monotonic() - bus.watch.first_peer_start == pytest.approx(oldest_s, abs=0.1)
        bus.watch.learn("c", None)
        assert bus.watch.first_peer_start == -math.inf

    play(story)


@pytest.mark.parametrize(("has_subscription", "verdict"), [(False, Verdict.OUTDATED), (True, Verdict.TOO_LATE)])
def test_a_hello_and_an_eviction_reach_the_fence(has_subscription, verdict, play):
    async def story(_):
        sender = new_fence(FIRST)
        await asyncio.sleep(1)
        old = sender.header(SINGLE, 1)
        await asyncio.sleep(60)
        bus = Watcher()
        bus.has_subscription = has_subscription
        bus.watch.learn("b", sender.readings())
        assert bus.fence.judge(old) is verdict
        new = sender.header(SINGLE, 1)
        assert bus.fence.judge(new) is Verdict.DELIVER
        bus.watch.member_was_evicted()
        assert bus.fence.judge(new) is Verdict.TOO_LATE
        assert bus.watch.readings().bus == OWN_ID

    play(story)
