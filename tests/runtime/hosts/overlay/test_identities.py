"""A name may run several times with one identity. Its messages keep their ids apart, and its replacement is noticed."""

import json
import pickle
import re
from asyncio import sleep

import pytest

from causalcast import Delivered, Message, Tag
from causalcast.cli.members.node_output import event_line
from causalcast.runtime.hosts.overlay.origins import OriginRuns, SessionOrigins
from tests.runtime.hosts.overlay.counters import each_stack
from tests.runtime.hosts.overlay.fleet import play


def send(peer, payload):
    return {payload: Message(payload, peer.send(payload)).id}


def ids(peer):
    return {message.payload: message.id for message in peer.messages}


@each_stack
def test_all_members_agree_on_the_ids_of_three_runs_with_one_identity(stack):
    async def story(fleet):
        sent = {}
        readers = []
        for name in "abc":
            seed, reader = await fleet.begin(name)
            assert seed.group.identity == "seed"
            sent |= send(seed, name.encode())
            await sleep(1)
            fleet.kill(seed)
            readers.append(reader)
            fleet.network.divide({each.host: side for side, each in enumerate(readers, 1)})
        await fleet.start("seed")
        fleet.apart()
        await sleep(30)
        assert len(set(sent.values())) == 3
        assert [ids(reader) for reader in readers] == [sent] * 3

    play(story, stack)


@each_stack
def test_a_quiet_sender_keeps_its_ids_while_members_forget_other_names(stack, limits):
    limits(ORIGIN_RUNS=2)

    async def story(fleet):
        seed, quiet = await fleet.begin("quiet")
        sent = send(quiet, b"first")
        for number in range(5):
            job = await fleet.start(f"job{number}")
            sent |= send(job, b"%d" % number)
            await job.do(job.group.close())
        sent |= send(quiet, b"second")
        await sleep(5)
        assert ids(seed) == sent

    play(story, stack)


def test_only_names_that_nobody_may_mention_are_forgotten(limits):
    limits(ORIGIN_RUNS=6, TOLD_NAMES=2)
    quiet, busy = SessionOrigins(), SessionOrigins()
    runs = OriginRuns("me", 4, "default", lambda name: name == "counted" or quiet.uses(name) or busy.uses(name))
    runs.learn({"heard": 1}, quiet)
    runs.learn({"counted": 2, "told": 3}, busy)
    assert runs.to_tell(["told"], quiet) == {"told": 3}
    for number in range(20):
        runs.learn({f"job{number}": number}, busy)
    assert runs.rosters.keys() == {"me", "heard", "counted", "told", "job17", "job18", "job19"}


def test_the_run_shows_in_the_id_and_not_in_the_tag():
    async def story(fleet):
        seed, a = await fleet.begin("a")
        tag = a.send(b"x")
        await sleep(1)
        return tag, *seed.messages

    tag, message = play(story, "pc")
    assert re.fullmatch(r"a\+[0-9a-f]{8}:1", message.id)
    assert json.loads(event_line(Delivered(message)))["id"] == pickle.loads(pickle.dumps(message)).id == message.id
    assert tag == Tag.from_json(tag.to_json()) == message.tag
    assert "+" not in repr(message) + message.tag.to_json()


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("stack", "keeps_identity"), [("pc", False), ("pc", True), ("prc", True), ("cptcast", True)])
def test_former_neighbours_learn_of_replacements_at_other_addresses(stack, keeps_identity):
    def silent(peers):
        return {name for peer in peers for name in peer.group.status().silent}

    async def story(fleet):
        peers = await fleet.begin(*(f"m{number}" for number in range(23)))
        await sleep(60)
        lost = {peer.host: peer for peer in peers[2::3]}
        for peer in lost.values():
            fleet.kill(peer)
            peers.remove(peer)
        await sleep(1)
        fleet.apart(*lost)  # so that calls to the old addresses time out
        await sleep(30)
        assert silent(peers) == lost.keys()
        if keeps_identity:
            await fleet.start("new-seed", join=())
            for name in lost:
                fleet.network.cut(f"new-{name}", "seed")
        for name in lost:
            peer = await fleet.start(name, ("seed", "new-seed") if keeps_identity else ("seed",), f"new-{name}")
            assert (peer.group.identity == name) == keeps_identity
        fleet.network.mend_all()
        fleet.apart(*lost)
        await sleep(40)
        assert silent(peers) == set()

    play(story, stack)
