"""An overlay ends as one group, loses nothing untold, delivers nothing twice and stays cheap, under any churn."""

from asyncio import sleep
from statistics import mean

import pytest

from causalcast import Gap, LastHolderError, NoRoomError, member_name
from causalcast.protocols.overlay.history.retention import DEFAULT_RETENTION
from tests.runtime.hosts.overlay.fleet import play

both = pytest.mark.parametrize("stack", ["pc", "cptcast"])


@pytest.fixture
def few_dormant():
    """Members remember only two silent origins."""
    before = DEFAULT_RETENTION.dormant
    object.__setattr__(DEFAULT_RETENTION, "dormant", 2)
    yield
    object.__setattr__(DEFAULT_RETENTION, "dormant", before)


@both
def test_halves_merge_after_all_members_were_replaced_during_a_partition(stack):
    seeds = ("s0", "s1")

    async def story(fleet):
        first = await fleet.start("s0", join=())
        peers = [first, *[await fleet.start(name, seeds) for name in ("s1", *"abcdefgh")]]
        fleet.apart("s1", *"abcd")
        for at, peer in enumerate(peers):
            await sleep(4)
            await peer.do(peer.group.close())
            peers[at] = await fleet.start(peer.host, seeds)
        await sleep(400)
        fleet.apart()
        await sleep(45)
        for peer in peers:
            peer.send(peer.host.encode())
        await sleep(5)
        assert {len(set(peer.payloads)) for peer in peers} == {len(peers) - 1}

    play(story, stack)


@both
@pytest.mark.parametrize("later", [2, 5])
def test_two_runs_of_one_name_are_kept_apart_when_their_groups_merge(stack, later):
    async def story(fleet):
        old, a, b = await fleet.begin("a", "b")
        for number in range(3):
            old.send(b"old %d" % number)
        await sleep(1)
        fleet.kill(old)
        fleet.apart("a", "b")
        new, c = await fleet.begin("c")
        assert new.group.identity == "seed"
        for number in range(later):
            new.send(b"new %d" % number)
        a.send(b"of a")
        await sleep(1)
        fleet.apart()
        await sleep(20)
        new.send(b"new %d" % later)
        await sleep(2)
        expected = sorted([b"old %d" % n for n in range(3)] + [b"new %d" % n for n in range(later + 1)] + [b"of a"])
        for peer, first in ((b, b"old"), (c, b"new")):
            assert (sorted(peer.payloads), peer.gaps) == (expected, [])
            origins = {message.payload[:3]: message.tag.origin for message in peer.messages}
            assert (origins.pop(first), origins.pop(b"of ")) == ("seed", "a")
            assert [(member_name(each), each == "seed") for each in origins.values()] == [("seed", False)]

    play(story, stack)


@both
@pytest.mark.parametrize("differs", ["group", "secret_file"])
def test_groups_with_another_name_or_secret_never_merge(stack, differs, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("a secret that is long enough\n")
    secret.chmod(0o600)

    async def story(fleet):
        old, a = await fleet.begin("a")
        fleet.kill(old)
        new = await fleet.start("seed", join=(), **{differs: "other" if differs == "group" else secret})
        await sleep(60)
        a.send(b"x")
        await sleep(5)
        assert (new.payloads, new.group.connected(), a.group.status().alone) == ([], [], True)

    play(story, stack)


@both
def test_what_a_member_sends_while_it_is_cut_off_does_not_expire_and_keeps_it_from_leaving(stack):
    async def story(fleet):
        seed, a, laptop = await fleet.begin("a", "laptop")
        # These go into connections that seem to stand.
        for host in ("seed", "a"):
            fleet.network.cut("laptop", host)
        laptop.send(b"0")
        await sleep(30)
        laptop.send(b"1")
        with pytest.raises(LastHolderError, match="stays a member"):
            await laptop.do(laptop.group.leave())
        fleet.apart("laptop")
        fleet.network.mend_all()
        await sleep(1500)
        fleet.apart()
        await sleep(40)
        await laptop.do(laptop.group.leave())
        assert [(peer.payloads, peer.gaps) for peer in (seed, a)] == [([b"0", b"1"], [])] * 2

    play(story, stack)


@both
def test_unconfirmed_messages_take_room_and_a_broadcast_waits_only_so_long(stack, limits):
    limits(UNCONFIRMED_BYTES=1000)

    async def story(fleet):
        seed, laptop = await fleet.begin("laptop")
        for _ in range(50):
            await laptop.do(laptop.group.broadcast(bytes(100)))
        await sleep(15)
        fleet.apart("laptop")
        for _ in range(10):
            laptop.send(bytes(100))
        assert "to acknowledge its last 10 messages" in laptop.group.status().obstacle
        with pytest.raises(NoRoomError, match="to acknowledge"):
            await laptop.do(laptop.group.broadcast(b"one too many"))
        fleet.apart()
        await sleep(5)
        assert (laptop.group.has_room, len(seed.payloads)) == (True, 60)

    play(story, stack)


@both
@pytest.mark.parametrize("other", ["never there", "has left"])
def test_the_last_member_of_a_group_sends_and_leaves_freely(stack, other, limits):
    limits(UNCONFIRMED_BYTES=1000)

    async def story(fleet):
        seed, *others = await fleet.begin(*[] if other == "never there" else ["a"])
        for peer in others:
            await peer.do(peer.group.close())
        for _ in range(50):
            await seed.do(seed.group.broadcast(bytes(100)))
        await seed.do(seed.group.leave())
        assert seed.group.status().broadcasts == 50

    play(story, stack)


@both
@pytest.mark.parametrize("size", [100, 2000])
def test_a_member_whose_peers_refuse_connections_sends_freely_but_leaves_only_once_it_is_heard(stack, size, limits):
    """A firewall that rejects connections looks like a killed peer."""
    limits(UNCONFIRMED_BYTES=1000)

    async def story(fleet):
        seed, a = await fleet.begin("a")
        fleet.kill(a)
        for _ in range(50):
            await seed.do(seed.group.broadcast(bytes(size)))
        for pause in (0, 1000):
            await sleep(pause)
            with pytest.raises(LastHolderError, match="stays a member"):
                await seed.do(seed.group.leave())
        await fleet.start("b")
        await seed.do(seed.group.leave())

    play(story, stack)


@both
@pytest.mark.parametrize("second_end", ["crash", "leave"])
@pytest.mark.parametrize("pause", [0, 0.5, 0.9, 1.1, 2, 2.5, 3])
def test_a_leave_is_refused_however_soon_it_follows_the_last_neighbours_end(stack, second_end, pause):
    """The search for the first neighbour may find all ports closed before the second loss has been reviewed."""

    async def story(fleet):
        peers = await fleet.begin("a", "b")
        first, second, last = sorted(peers, key=lambda peer: len(peer.group.reachable()))
        assert {first.group.identity, second.group.identity} <= set(last.group.reachable())
        fleet.kill(first)
        await sleep(pause)
        if second_end == "leave":
            await second.do(second.group.close())
        else:
            fleet.kill(second)
        last.send(b"nobody has this")
        with pytest.raises(LastHolderError, match="stays a member"):
            await last.do(last.group.leave())

    play(story, stack)


@pytest.mark.sampled(3)
@both
@pytest.mark.usefixtures("few_dormant")
@pytest.mark.parametrize("absence", ["frozen", "frozen with unread messages", "stuck", "unconfirmed"])
def test_a_member_that_was_away_brings_no_forgotten_message_back(stack, absence, limits):
    limits(QUEUED_EVENTS=4)

    async def story(fleet):
        seed, a, b, sleeper = await fleet.begin("a", "b", "sleeper")
        if absence == "stuck":
            sleeper.is_reading.clear()
        for number in range(8):
            a.send(b"of a %d" % number)
            await sleep(0.5)
        sleeper.send(b"of the sleeper")
        await sleep(1 if absence == "unconfirmed" else 15)
        if absence.startswith("frozen"):
            sleeper.process.withheld = []
        if absence in ("frozen", "unconfirmed"):
            fleet.apart("sleeper")
        a.send(b"unread")
        await sleep(700)
        for number in range(5):
            job = await fleet.start(f"job{number}")
            job.send(b"of job %d" % number)
            await job.do(job.group.close())
        await sleep(2000)
        fleet.apart()
        fleet.network.loop.resume(sleeper.process)
        sleeper.is_reading.set()
        await sleep(60)
        sleeper.send(b"awake")
        await sleep(5)
        for peer in (seed, b):
            assert len(peer.payloads) == len(set(peer.payloads)) == 16

    play(story, stack)


def test_fifty_short_jobs_hardly_add_links_to_an_overlay():
    async def links(peers):
        await sleep(140)
        return sum(len(peer.group.connected()) for peer in peers) / len(peers)

    async def story(fleet):
        peers = await fleet.begin(*(f"m{number}" for number in range(19)))
        fresh = await links(peers)
        for number in range(50):
            job = await fleet.start(f"job{number}")
            await job.do(job.group.close())
            await sleep(1)
        return await links(peers) / fresh

    # A seed takes another course on each version of asyncio.
    assert mean(play(story, "pc", seed) for seed in (1, 2, 3)) <= 1.3


@both
def test_a_joiner_downloads_little_of_the_past(stack):
    async def story(fleet):
        seed, _ = await fleet.begin("a", compression="never")
        for _ in range(40):
            await seed.do(seed.group.broadcast(bytes(200_000)))
        await sleep(2)
        joiner = await fleet.start("joiner", compression="never")
        await sleep(5)
        assert 900_000 < joiner.group.status().received_bytes < 1_200_000

    play(story, stack)


def test_a_gap_is_reported_under_the_plain_name():
    async def story(fleet):
        seed, a, b = await fleet.begin("a", "b")
        fleet.apart("b")
        a.send(b"x")
        await sleep(400)
        fleet.apart()
        await sleep(60)
        assert (b.gaps, seed.messages[0].tag.origin) == ([Gap("a", 1, 1)], "a")

    play(story, "pc")


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
def test_founders_merge_once_dns_shows_them_each_other(stack, monkeypatch):
    # The simulated DNS gives everybody the same answer, so three names stand for three views of one name.
    monkeypatch.setattr("causalcast.runtime.api.launch.listed_addresses", lambda _: ["service"])

    async def story(fleet):
        fleet.network.names |= {f"service-at-{name}": [name] for name in "abc"}
        a, *others = [await fleet.start(name, [f"service-at-{name}"]) for name in "abc"]
        await sleep(100)
        fleet.network.names |= {f"service-at-{name}": [*"abc"] for name in "abc"}
        await sleep(45)
        a.send(b"all")
        await sleep(2)
        assert [peer.payloads for peer in others] == [[b"all"]] * 2

    play(story, stack)


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
@pytest.mark.parametrize(("name", "host"), [("b", "b"), ("b", "elsewhere"), ("stranger", "b")])
def test_a_killed_member_is_silent_until_its_name_runs_again(stack, name, host):
    async def story(fleet):
        *others, b = await fleet.begin("a", "b")
        fleet.kill(b)
        await sleep(5)
        assert any(peer.group.status().silent for peer in others)
        await fleet.start(name, host=host)
        await sleep(10)
        states = {each.state for peer in others for each in peer.group.status().peers.values()}
        assert ("silent" in states) == (name == "stranger")

    play(story, stack)


def test_the_links_of_a_group_with_members_behind_nat_come_to_rest():
    async def story(fleet):
        fleet.network.dial_only.update("cde")
        peers = await fleet.begin(*"abcde")
        await sleep(400)
        views = set()
        for _ in range(20):
            await sleep(10)
            views.add(tuple(peer.group.status().tables["neighbours"] for peer in peers))
        peers[-1].send(b"x")
        await sleep(1)
        assert (len(views), [peer.payloads for peer in peers[:-1]]) == (1, [[b"x"]] * 5)

    play(story, "pc")
