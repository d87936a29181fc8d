"""Members of `vcube-ps` that lose their disk, their backlog or their name, in virtual time."""

import asyncio
import itertools
from functools import partial
from types import SimpleNamespace

import pytest

from causalcast import Gap, JoinError, LastHolderError, Lost
from causalcast.protocols.vcube import topic
from causalcast.protocols.vcube.recovery import claim
from causalcast.protocols.vcube.vcube_ps import VCubePS
from causalcast.runtime.hosts.vcube import membership
from causalcast.runtime.hosts.vcube.messages import Holder, Holders
from tests.runtime.contract.scene import got, named, until
from tests.runtime.cubes import play_in
from tests.runtime.internals import host_of

SIZES = pytest.mark.parametrize("names", ["abc", "abcde"])


def lost(events):
    return [int(each.payload) for each in events if isinstance(each, Lost)]


@pytest.fixture
def play(tmp_path):
    return partial(play_in, tmp_path)


@SIZES
def test_a_name_is_taken_over_twice_although_the_clock_goes_back_and_all_journals_replay(play, names, monkeypatch):
    async def scene(cube):
        identities = ["b"]
        for number, now in enumerate((1e12, 0)):
            monkeypatch.setattr(membership, "time", SimpleNamespace(time=lambda now=now: now))
            await cube.kill("b", wipe=True)
            await cube.start("b")
            await cube.publish("b", [number])
            identities.append(cube["b"].identity)
            assert cube.events["b"][0].joined == (identities[-1],)
        await until(lambda: got(cube.events["c"]) == [0, 1])
        assert named(cube.events["c"], "evicted") == identities[:2]
        assert named(cube.events["c"], "joined") == identities[1:]
        for name in names:
            await cube.kill(name, wipe=False)
            await cube.start(name)
        await cube.publish("a", [2])
        await until(lambda: got(cube.events["b"]) == [2])
        await cube.agree_on_members()
        assert identities[-1] in cube["a"].reachable()

    play(scene, names)


@SIZES
def test_a_process_at_the_address_of_a_killed_one_waits_for_no_silence(play, names):
    async def scene(cube):
        loop = asyncio.get_running_loop()
        await cube.agree_on_members()
        await cube.kill("b", wipe=True)
        began = loop.time()
        await cube.start("b")
        assert loop.time() - began < 2.5
        await cube.publish("b", [1])
        await until(lambda: got(cube.events["c"]) == [1])

    play(scene, names)


@SIZES
def test_a_stray_process_never_evicts_the_healthy_holder_of_its_name(play, names):
    async def scene(cube):
        with pytest.raises(JoinError, match="is still connected to another b"):
            await cube.open("b", "stray").__aenter__()
        cube.network.divide({"stray": 1})
        async with cube.open("b", "stray") as stray:
            cube.network.divide({})
            await until(lambda: stray.evicted)
        await cube.publish("b", [1])
        await until(lambda: got(cube.events["a"]) == [1])
        assert not any(group.evicted for group in cube.values())

    play(scene, names)


def test_a_process_that_is_put_out_while_it_claims_a_name_does_not_take_it(play):
    async def scene(cube):
        stray = cube.open("b", "stray")
        entering = asyncio.create_task(stray.__aenter__())
        await asyncio.sleep(1)
        assert not entering.done()
        host_of(stray).membership.outdated("a", "a knows another incarnation of b")
        cube["stray"] = await asyncio.wait_for(entering, 2)
        assert stray.evicted
        assert stray.identity == "b"  # a new epoch would make it the successor of a healthy member

    play(scene, "abc")


@SIZES
def test_a_replacement_that_has_reached_nobody_gets_its_publications_back(play, names):
    async def scene(cube):
        await cube.kill("b", wipe=True)
        cube.network.divide({"b": 1})
        await cube.start("b")
        await cube.publish("b", range(3))
        cube.network.divide({})
        assert "any of its 3 messages" in str(await cube.readers["b"])
        assert lost(cube.events["b"]) == [0, 1, 2]
        await cube["b"].close()
        await cube.start("b")
        await cube.publish("b", [3])
        await until(lambda: got(cube.events["a"]) == [3])

    play(scene, names)


@pytest.mark.parametrize(("lone", "successor"), ["bc", "cb"])
def test_a_successor_that_meets_a_lone_founder_first_never_mixes_it_with_the_group(play, lone, successor, monkeypatch):
    async def scene(cube):
        await cube.publish(lone, range(2))
        await cube.kill(lone, wipe=True)
        await cube.kill(successor, wipe=True)
        cube.network.divide({lone: 1})
        await cube.start(lone)
        new_epoch = claim.Claim.new_epoch

        def change_sides(*arguments):
            cube.network.divide({lone: 1, successor: 2})
            return new_epoch(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(claim.Claim, "new_epoch", change_sides)
            await cube.start(successor)
        await cube.publish(lone, range(2, 5))
        cube.network.divide({lone: 1, successor: 1})
        await until(lambda: lone in cube[successor].reachable())
        cube.network.divide({})
        for name in (lone, successor):
            await until(cube.readers[name].done)
            await cube[name].close()
        assert lost(cube.events[lone]) == [2, 3, 4]
        await cube.start(lone + successor)
        await cube.agree_on_members()
        await cube.publish(lone, [5])
        await until(lambda: got(cube.events["a"]) == [0, 1, 5])

    play(scene, "abcde")


@pytest.mark.sampled(3)
@SIZES
@pytest.mark.parametrize("replaced", [0, 2])
@pytest.mark.parametrize("survivor", [0, -1])
def test_an_old_journal_gives_way_to_a_redeployed_group(play, names, replaced, survivor):
    old = names[survivor]
    others = names.replace(old, "")

    async def scene(cube):
        await cube.publish(others[0], range(2))
        await cube.kill(old, wipe=False)
        for name in others:
            await cube.kill(name, wipe=True)
        await cube.start(others)
        await cube.publish(others[0], range(2, 6))
        for name, wipe in itertools.product(others[:replaced], [True, False]):
            await cube.kill(name, wipe=wipe)
            await cube.start(name)
        await cube.start(old)
        await cube.publish(old, [6])
        assert "bootstrapped twice" in str(await cube.readers[old])
        assert lost(cube.events[old]) == [6]
        assert set(got(cube.events[old])) <= {0, 1}
        await cube.pop(old).close()
        await cube.start(old)
        await cube.agree_on_members()
        await cube.publish(old, [7])
        await until(lambda: all(7 in got(cube.events[name]) for name in others))
        assert not any(cube[name].evicted or 6 in got(cube.events[name]) for name in others)

    play(scene, names)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("old", ["k", "aceik", "abcdef"])
def test_the_side_with_fewer_running_members_gives_way_although_each_member_hears_only_its_neighbours(play, old):
    names = "abcdefghijk"
    new = [name for name in names if name not in old]

    async def scene(cube):
        cube.network.divide(dict.fromkeys(old, 1))
        for name in new:
            await cube.pop(name).close(0)
            del cube.disks[name]
        await cube.start_together(new)
        await asyncio.sleep(50)
        cube.network.divide({})
        await asyncio.sleep(25)
        assert {name for name in names if cube[name].evicted} == set(min(old, new, key=len))

    play(scene, names)


@pytest.mark.parametrize("spare", ["yz", "xyz"])
def test_spare_names_that_link_two_groups_pass_nothing_between_them(play, spare):
    async def scene(cube):
        await cube.publish("b", range(2))
        await cube.kill("b", wipe=True)
        for one, other in ("ab", "az", "by"):
            cube.network.cut(one, other)
            cube.network.cut(other, one)
        cube.network.divide({"a": 1, "b": 2})
        await cube.start("byz")
        await cube.publish("b", range(2, 6))
        cube.network.divide({})
        await asyncio.sleep(60)
        assert got(cube.events["a"]) == [0, 1]
        assert all(got(cube.events[name]) in ([], [0, 1], [2, 3, 4, 5]) for name in "yz")
        assert any(group.evicted for group in cube.values())

    play(scene, "ab", spare=spare)


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize(("use", "leftover"), [("start", "a"), ("start", "x"), ("evict", "a")])
def test_a_leftover_evicts_nobody_who_has_founded_a_name_that_its_group_has_used(play, use, leftover, is_stopped):
    async def scene(cube):
        await cube.kill("b", wipe=True)
        await cube.start("b")
        for name in "wxy":
            if use == "start":
                await cube.start(name)
            else:
                cube["a"].evict(name)
        await asyncio.sleep(1)
        if is_stopped:
            await cube.kill(leftover, wipe=False)
        for name in sorted(cube.keys() - {leftover}):
            await cube.kill(name, wipe=True)
        new = "wxyz".replace(leftover, "")
        # Of the new group it reaches only z, which it has never known.
        for name in new[:-1]:
            cube.network.cut(leftover, name)
            cube.network.cut(name, leftover)
        cube.network.divide({leftover: 1})
        await cube.start_together(new)
        await asyncio.sleep(5)
        cube.network.divide({})
        if is_stopped:
            await cube.start(leftover)
        await asyncio.sleep(30)
        assert [name for name, group in cube.items() if group.evicted] == [leftover]
        await cube.publish("w", [1])
        assert got(cube.events["y"]) == got(cube.events["z"]) == [1]

    play(scene, "ab", spare="wxyz")


def test_a_founder_that_starts_together_with_replacements_stays(play):
    async def scene(cube):
        for name in "bc":
            await cube.kill(name, wipe=True)
        await asyncio.sleep(10)
        for name in "ad":
            cube.network.latency_s[name, "z"] = 0.3
        await cube.start_together("zbc")
        await asyncio.sleep(30)
        assert cube["z"].identity == "z"
        await cube.agree_on_members()

    play(scene, "abcd", spare="z")


def test_groups_that_have_no_name_in_common_merge(play):
    async def scene(cube):
        cube.network.divide({"y": 1, "z": 1})
        await cube.start("yz")
        await asyncio.sleep(40)
        await cube.publish("a", [1])
        await cube.publish("z", [2])
        cube.network.divide({})
        await until(lambda: sorted(got(cube.events["b"])) == sorted(got(cube.events["y"])) == [1, 2])

    play(scene, "ab", spare="xyz")


def test_members_that_have_just_entered_hold_up_no_other_claim(play):
    async def scene(cube):
        for name in "adf":
            await cube.kill(name, wipe=True)
        await asyncio.sleep(10)
        async with asyncio.timeout(3):
            await cube.start("adf")
        await cube.agree_on_members()

    play(scene, "abcdefgh")


def test_a_member_with_too_many_callers_makes_no_name_a_used_one(play, limits):
    limits(MAX_UNIDENTIFIED=3)

    async def scene(cube):
        for name in cube.names:
            cube.network.latency_s[name, "a"] = 0.05
        await cube.start_together("bcdefgh")
        assert all(group.identity == name for name, group in cube.items())

    play(scene, "a", spare="bcdefgh")


def test_a_stray_process_that_reaches_no_neighbour_of_the_holder_is_refused(play):
    async def scene(cube):
        await asyncio.sleep(60)
        assert "a" not in cube["h"].connected()
        for name in "abcdefg":
            cube.network.cut("stray", name)
        with pytest.raises(JoinError, match="h is still connected to another a"):
            await cube.open("a", "stray").__aenter__()

    play(scene, "abcdefgh")


def test_a_successor_passes_the_founders_on_to_one_that_it_had_met_before(play, monkeypatch):
    async def scene(cube):
        new_epoch = claim.Claim.new_epoch

        def part_from_the_founder(*arguments):
            cube.network.divide({"a": 1})
            return new_epoch(*arguments)

        monkeypatch.setattr(claim.Claim, "new_epoch", part_from_the_founder)
        for name in "bc":
            await cube.kill(name, wipe=True)
        await cube.start("b")
        await cube.start("c")
        await asyncio.sleep(5)
        assert cube["c"].identity in cube["b"].reachable()
        assert not host_of(cube["c"]).succession.founders.known
        cube.network.cut("a", "c")
        cube.network.cut("c", "a")
        cube.network.divide({})
        await until(lambda: host_of(cube["c"]).succession.founders == host_of(cube["a"]).succession.founders)

    play(scene, "abc")


def test_gossip_about_another_incarnation_of_the_same_epoch_is_reported(play, caplog):
    async def scene(cube):
        host_of(cube["a"]).say(("c",), Holders({"b": Holder(epoch=0, incarnation=1, fate="")}))
        await until(lambda: "members have met two incarnations of b" in caplog.text)

    play(scene, "abc")


@SIZES
@pytest.mark.parametrize("end", ["left", "evicted"])
def test_an_end_reaches_a_member_that_was_away_and_frees_the_name(play, names, end):
    async def scene(cube):
        await cube.kill("c", wipe=False)
        if end == "left":
            await cube["b"].leave()
        else:
            cube["a"].evict("b")
            assert "was evicted" in str(await cube.readers["b"])
        await cube.pop("b").close()
        await cube.start("c")
        await cube.agree_on_members()
        await until(lambda: named(cube.events["c"], end) == ["b"])
        await cube.start("b")
        await cube.agree_on_members()
        assert cube["b"].identity != "b"

    play(scene, names)


def test_a_leave_needs_the_answer_of_a_subscriber(play):
    async def scene(cube):
        await cube["a"].topic("t").unsubscribe()
        await asyncio.sleep(1)
        await cube.kill("c", wipe=False)
        await cube.publish("b", [1])
        with pytest.raises(LastHolderError):
            await cube["b"].leave()
        await cube.start("c")
        await cube["b"].leave()
        assert got(cube.events["c"]) == [1]

    play(scene, "abc", spare="d")


@pytest.mark.parametrize(("names", "is_together"), [("abcd", True), ("abcd", False), ("abcdefghijkl", False)])
@pytest.mark.parametrize("is_evicted", [False, True])
def test_leavers_that_a_dead_member_holds_up_are_told_to_evict_it(play, names, is_together, is_evicted):
    async def scene(cube):
        await cube.kill("d", wipe=True)
        await asyncio.sleep(20)
        for name in cube:
            await cube.publish(name, [1])
        if is_evicted:
            cube["a"].evict("d")
            await cube.agree_on_members()
        batches = [list(cube)] if is_together else list(cube)
        outcomes = []
        for batch in batches:
            outcomes += await asyncio.gather(*(cube[name].leave() for name in batch), return_exceptions=True)
        refusals = [str(each) for each in outcomes if each]
        assert bool(refusals) != is_evicted, refusals
        assert all("No answer comes from d: evict" in each for each in refusals), refusals
        if refusals and not is_together:
            last = cube[batches[-1]]
            last.evict("d")
            await last.leave()

    play(scene, names)


def test_what_a_dead_forwarder_had_is_sent_again_once(play, monkeypatch):
    kinds = []
    receive = VCubePS.receive

    def counting(self, sender, message):
        kinds.append(type(message).__name__)
        receive(self, sender, message)

    monkeypatch.setattr(VCubePS, "receive", counting)

    async def scene(cube):
        await cube.kill("d", wipe=False)
        await asyncio.sleep(8)
        await cube.publish("a", range(3))
        await cube.kill("c", wipe=True)
        await cube.start("d")
        await cube.publish("a", [3])
        await until(lambda: got(cube.events["d"]) == [0, 1, 2, 3])
        await asyncio.sleep(20)
        assert kinds.count("Missed") == 3

    play(scene, "abcd")


@pytest.mark.parametrize("returns", [True, False])
def test_a_cause_that_only_a_silent_member_has_is_awaited_for_a_minute_and_then_named_in_a_gap(play, returns):
    async def scene(cube):
        await cube.kill("b", wipe=False)
        await asyncio.sleep(10)
        await cube.publish("a", [0])
        await asyncio.sleep(400)  # c no longer retains it, so the only copy waits on the link from a to b
        await cube.kill("a", wipe=False)
        await cube.start("b")
        await asyncio.sleep(10)
        await cube.publish("c", [1])
        await asyncio.sleep(60)
        events = cube.events["b"]
        assert (got(events), named(events, "missed")) == ([], [])
        if returns:
            await cube.start("a")
        await asyncio.sleep(30)
        assert got(events) == ([0, 1] if returns else [1])
        assert named(events, "missed") == ([] if returns else [Gap("a", 1, 1, "t")])

    play(scene, "abc")


@SIZES
def test_a_backlog_costs_messages_and_never_a_member(play, names, limits, monkeypatch):
    limits(RESEND_FRAMES=20)
    monkeypatch.setattr(topic, "RETAINED", 4)

    async def scene(cube):
        cube.network.divide({"c": 1})
        await asyncio.sleep(8)
        await cube.publish("a", range(60))
        assert "c" in cube["a"].status().silent
        cube.network.divide({})
        await until(lambda: "has missed in 't'" in cube["c"].status().waiting and cube["c"].status().pending == 4)
        await until(lambda: got(cube.events["c"]) == [56, 57, 58, 59])
        assert [(gap.first, gap.last) for gap in named(cube.events["c"], "missed")] == [(1, 56)]

    play(scene, names)


@SIZES
def test_a_spare_name_holds_nobody_up_and_can_start_later(play, names, limits):
    limits(RESEND_FRAMES=20)

    async def scene(cube):
        await cube.publish("a", range(40))
        cube.network.latency_s["a", "b"] = 0.1
        for number in range(100):
            await cube["a"].topic("t").publish(b"%d" % number)
        await until(lambda: len(got(cube.events["b"])) == 140, 2)
        await cube.start("z")
        await cube.publish("a", [-1])
        await until(lambda: got(cube.events["z"])[-1:] == [-1])

    play(scene, names, spare="z")
