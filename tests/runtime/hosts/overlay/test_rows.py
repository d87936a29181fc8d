"""Replicated state on an overlay: `apply` with `merge`. Random faults judge it in `tests/groups`."""

import asyncio
from asyncio import sleep

import pytest

import causalcast
from causalcast import ApplyError, JoinError, UnsupportedByStackError, datatypes
from tests.runtime.hosts.overlay.counters import counting, each_stack, total
from tests.runtime.hosts.overlay.fleet import play


@each_stack
def test_a_joiner_has_its_contacts_state_while_writes_go_on(stack):
    async def story(fleet):
        options = {"with_options": counting, "frame_limit": 65_536, "compression": "never"}
        seed, a = await fleet.begin("a", **options)
        for number in range(600):
            a.send(b"k%d %s" % (number, bytes(2000)))
        # A row of several frames.
        for peer in (seed, a):
            peer.process.call(lambda peer=peer: peer.group.state.update({"large": b"0 " + bytes(200_000)}))
        await sleep(1)
        fleet.network.latency_s["seed", "joiner"] = 0.05
        joining = asyncio.create_task(fleet.start("joiner", **options))
        sent = 600
        while not joining.done():
            a.send(b"k%d x" % (sent % 7))
            sent += 1
            await sleep(0.005)
        joiner = joining.result()
        assert total(joiner) > 600
        await sleep(3)
        assert dict(joiner.group.state) == dict(a.group.state)
        assert (total(joiner), joiner.gaps) == (sent, [])

    play(story, stack)


@each_stack
@pytest.mark.parametrize("padding", [b"", bytes(400_000)], ids=["passed on", "too many to pass on"])
def test_halves_that_both_wrote_beyond_the_retention_become_equal(stack, padding):
    async def story(fleet):
        peers = await fleet.begin(*"abcdefg", with_options=counting)
        fleet.apart(*"abcd")
        for peer in peers:
            peer.send(b"old " + padding)
        await sleep(400)
        for peer in peers:
            peer.send(b"new ")
        fleet.apart()
        for _ in range(60):
            peers[0].send(b"meanwhile ")
            await sleep(1)
        await sleep(20)
        assert [total(peer) for peer in peers] == [2 * len(peers) + 60] * len(peers)
        assert all(dict(peer.group.state) == dict(peers[0].group.state) and peer.gaps for peer in peers)

    play(story, stack)


def test_a_merge_that_raises_stops_its_member_and_no_other():
    def broken(key, mine, theirs):
        raise KeyError(key)

    async def story(fleet):
        seed, a = await fleet.begin("a", with_options=counting)
        b = await fleet.start("b", with_options=lambda peer: counting(peer, broken))
        a.send(b"k ")
        await sleep(1)
        fleet.apart("b")
        a.send(b"k ")
        await sleep(400)
        fleet.apart()
        await sleep(60)
        assert isinstance(b.error.__cause__, KeyError)
        assert b.group.status().phase == "failed"
        with pytest.raises(ApplyError, match="KeyError"):
            b.send(b"k ")
        a.send(b"k ")
        await sleep(1)
        assert (total(seed), seed.group.reachable()) == (3, [a.group.identity])

    play(story, "pc")


@pytest.mark.parametrize("has_state", ["seed", "joiner"])
def test_a_member_with_another_kind_of_state_is_refused_with_the_cause(has_state):
    async def story(fleet):
        options = {has_state: {"with_options": counting}}
        await fleet.start("seed", **options.get("seed", {}))
        with pytest.raises(JoinError, match="'pc with merge='"):
            await fleet.start("joiner", **options.get("joiner", {}))

    play(story, "pc")


def test_a_joiner_whose_contact_dies_amid_the_state_takes_it_from_the_next():
    async def story(fleet):
        seed, a = await fleet.begin("a", with_options=counting, compression="never")
        for number in range(100):
            a.send(b"k%d %s" % (number, bytes(50_000)))
        await sleep(2)
        fleet.network.latency_s |= {("seed", "joiner"): 0.02, ("a", "joiner"): 0.02}
        joining = asyncio.create_task(fleet.start("joiner", ("seed", "a"), with_options=counting, compression="never"))
        while not (givers := [each for each in (seed, a) if fleet.network.carried[each.host, "joiner"] > 1_000_000]):
            await sleep(0.001)
        fleet.kill(givers[0])
        assert dict((await joining).group.state) == dict(a.group.state)

    play(story, "cptcast")


def test_a_joiner_outlasts_three_seeds_that_end_in_turn_amid_the_state():
    async def story(fleet):
        running = list(await fleet.begin("a", "b", "c", with_options=counting, compression="never"))
        for number in range(100):
            running[0].send(b"k%d %s" % (number, bytes(50_000)))
        await sleep(2)
        hosts = tuple(each.host for each in running)
        fleet.network.latency_s |= {(host, "joiner"): 0.02 for host in hosts}
        joining = asyncio.create_task(fleet.start("joiner", hosts, with_options=counting, compression="never"))
        while len(running) > 1 and not joining.done():
            await sleep(0.001)
            for giver in [each for each in running if fleet.network.carried[each.host, "joiner"] > 500_000]:
                fleet.kill(giver)
                running.remove(giver)
        joiner = await joining
        (survivor,) = running
        assert dict(joiner.group.state) == dict(survivor.group.state)

    play(story, "pc")


def test_the_state_refuses_to_lose_a_row_and_flush_runs_before_it_is_given():
    async def story(fleet):
        batch = []

        def flushing(peer):
            return counting(peer) | {"flush": lambda: batch and peer.group.send(batch.pop())}

        seed = await fleet.start("seed", with_options=flushing)
        await sleep(1)
        batch.append(b"k ")
        joiner = await fleet.start("joiner", with_options=counting)
        state = joiner.group.state
        (key,) = state
        for deleting in (lambda: state.pop(key), state.clear, lambda: state.remove([key])):
            with pytest.raises(UnsupportedByStackError, match="tombstone"):
                deleting()
        assert total(joiner) == total(seed) == 1

    play(story, "pc")


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
@pytest.mark.parametrize("option", ["apply", "give_state", "take_state", "the data types"])
def test_other_kinds_of_state_are_refused_and_the_refusal_names_merge(stack, option):
    opener, options = (datatypes.open, {}) if option == "the data types" else (causalcast.open, {option: print})
    with pytest.raises(UnsupportedByStackError, match="merge="):
        opener("a", listen="127.0.0.1:0", stack=stack, **options)


@pytest.mark.parametrize("stack", ["flood", "vcube-ps", "locamu"])
def test_merge_is_refused_where_there_is_no_state(stack):
    with pytest.raises(UnsupportedByStackError, match="merge cannot be used"):
        causalcast.open("a", listen="127.0.0.1:0", stack=stack, apply=print, merge=max)


def test_joiners_take_the_state_from_all_seeds():
    async def story(fleet):
        options = {"with_options": counting, "compression": "never"}
        seeds = await fleet.begin("a", "b", **options)
        seeds[0].send(b"k " + bytes(50_000))
        await sleep(1)
        for number in range(12):
            await fleet.start(f"m{number}", ("seed", "a", "b"), **options)
        copies = [sum(fleet.network.carried[seed.host, f"m{at}"] > 50_000 for at in range(12)) for seed in seeds]
        assert min(copies) >= 2

    play(story, "cptcast")
