"""The same incidents on every stack give the same reports."""

import asyncio

import pytest

import causalcast
from causalcast import MembershipChanged, NotAMemberError, member_name
from causalcast.daemon.health import why_not_ready
from causalcast.runtime.metrics import GroupCollector
from causalcast.testing import Cluster

NAMES = ("a", "a.1", "a.2", "a.3")
OVERLAYS = ("pc", "cptcast")
FIVE = ("tcb-dynamic", *OVERLAYS, "vcube-ps", "locamu")
FIXED = ("tcb", "vcube-ps", "causal-aggregation")
READERS = set()


def samples(cluster, group, name):
    async def collect():
        return [each for family in GroupCollector(group).collect() for each in family.samples if each.name == name]

    return cluster.run(collect())


def news_of(cluster, group):
    """Take the events of `group` from now on, and return the growing list of its changes of membership."""
    news = []

    async def read():
        async for event in group:
            if isinstance(event, MembershipChanged):
                news.append(event)

    async def begin():
        reader = asyncio.create_task(read())
        READERS.add(reader)
        reader.add_done_callback(READERS.discard)

    cluster.run(begin())
    return news


def talk(cluster, names, seconds):
    for _ in range(seconds):
        for name in names:
            cluster.run(cluster[name].broadcast(b"x"))
        cluster.advance(1)
        status = cluster[names[0]].status()
        assert status.silent.keys().isdisjoint(cluster[names[0]].reachable())


@pytest.mark.parametrize("stack", [*FIVE, "causal-aggregation"])
def test_a_member_that_is_cut_off_is_silent_in_every_report_and_then_back(stack):
    with Cluster(1) as cluster:
        for name in NAMES:
            cluster.group(name, stack=stack, journal=stack not in OVERLAYS)
        news = {name: news_of(cluster, cluster[name]) for name in NAMES}["a"]
        cluster.advance(2)
        a = cluster["a"]
        lost = a.reachable()[-1]
        assert a.status().peers[lost].state == "up"
        assert a.status().peers[lost].heard_s < 5
        for other in set(NAMES) - {lost}:
            cluster.cut(lost, other)
            cluster.cut(other, lost)
        talk(cluster, ("a", lost), 20)
        status = a.status()
        peer = status.peers[lost]
        assert (peer.state, peer.suspected_s) == ("silent", status.silent[lost])
        assert peer.reason
        assert peer.lag == (20 if stack == "tcb-dynamic" else None)
        assert lost not in a.reachable()
        assert [event.silent for event in news if event.silent] == [(lost,)]
        states = {each.labels["peer"]: each.labels["state"] for each in samples(cluster, a, "causalcast_peer_state")}
        assert states[lost] == "silent"
        assert bool(samples(cluster, a, "causalcast_link_lag")) == (stack == "tcb-dynamic")
        assert bool(samples(cluster, a, "causalcast_unstable")) == (stack == "tcb-dynamic")
        assert cluster[lost].status().alone
        assert not status.alone
        assert why_not_ready(status) == ""
        cluster.heal()
        talk(cluster, ("a", lost), 15)
        assert not a.status().silent
        assert not cluster[lost].status().alone
        # In an overlay the lost member may have been the only neighbour. Then `a` is back too, once it has another.
        itself = [("a",) for event in news if event.alone]
        assert [event.back for event in news if event.back] == [*itself, (lost,)]


@pytest.mark.parametrize("stack", ["vcube-ps", "locamu"])
def test_the_event_of_a_silence_survives_a_kill(stack):
    with Cluster(1) as cluster:
        for name in NAMES[:3]:
            cluster.group(name, stack=stack)
        cluster.advance(2)
        cluster.kill("a.2")
        cluster.advance(8)
        talk(cluster, ("a",), 1)
        cluster.kill("a")
        news = news_of(cluster, cluster.restart("a"))
        cluster.advance(0.1)
        assert MembershipChanged(silent=("a.2",)) in news


def test_a_large_cube_watches_only_its_neighbours_and_calls_nobody_down():
    with Cluster(1) as cluster:
        for number in range(8):
            cluster.group(f"m{number}", stack="vcube-ps", send_only=True, journal=False)
        cluster.advance(60)
        states = [peer.state for peer in cluster["m0"].status().peers.values()]
        assert sorted(states) == ["not watched"] * 4 + ["up"] * 3


async def statuses_beside(wrong, names, stack, mistake, folder):
    """Start `names` with `peers`, first the one that is `wrong`, and return their statuses after a minute."""
    for name in ("right", "wrong"):
        (folder / name).write_text(f"a secret that is {name} and long enough\n")
        (folder / name).chmod(0o600)
    mistakes = {"group": {"group": "other"}, "secret": {"secret_file": folder / "wrong"}, "stack": {"stack": "cbcast"}}
    groups = {}
    for name in sorted(names, key=lambda name: name != wrong):
        options = {"stack": stack, "secret_file": folder / "right"} | (mistakes[mistake] if name == wrong else {})
        peers = {peer: f"{peer}:7000" for peer in names if peer != name}
        groups[name] = causalcast.open(name, listen=f"{name}:7000", peers=peers, send_only=True, **options)
        await groups[name].__aenter__()
    await asyncio.sleep(60)
    statuses = {name: group.status() for name, group in groups.items()}
    await asyncio.gather(*(group.close(0) for group in groups.values()))
    return statuses


@pytest.mark.sampled(12)
@pytest.mark.parametrize("stack", ["tcb-dynamic", *FIXED])
@pytest.mark.parametrize("mistake", ["group", "secret", "stack"])
@pytest.mark.parametrize(("wrong", "names"), [("a", "abc"), ("c", "abc"), ("f", "abcdef")])
def test_a_member_that_all_refuse_is_not_ready_and_the_others_are(stack, mistake, wrong, names, tmp_path):
    with Cluster(1) as cluster:
        statuses = cluster.run(statuses_beside(wrong, names, stack, mistake, tmp_path))
    refused = statuses.pop(wrong)
    assert "all refuse" in why_not_ready(refused)
    assert {peer.state for peer in refused.peers.values()} == {"refused"}
    assert [why_not_ready(status) for status in statuses.values()] == [""] * len(statuses)
    assert {status.peers[wrong].state for status in statuses.values()} == {"refused"}


@pytest.mark.parametrize("stack", ["tcb-dynamic", "locamu"])
def test_evict_takes_the_name_of_a_member_that_has_a_longer_identity(stack):
    async def evict(name):
        cluster["a"].evict(name)

    with Cluster(1) as cluster:
        for name in NAMES[:3]:
            cluster.group(name, stack=stack, journal=False, send_only=True)
        cluster.kill("a.1")
        cluster.advance(8)
        assert cluster.restart("a.1").identity != "a.1"
        cluster.kill("a.1")
        cluster.run(evict("a.1"))
        cluster.advance(8)
        assert sorted(map(member_name, cluster["a"].members)) == ["a", "a.2"]
        for name, text in (("a", "itself"), ("a.1", "a.1")):
            with pytest.raises(NotAMemberError, match=text):
                cluster.run(evict(name))


@pytest.mark.parametrize("stack", FIVE)
def test_the_queue_of_a_stuck_reader_is_bounded_in_bytes_and_loses_nothing(stack, limits):
    limits(QUEUED_BYTES=400_000)

    async def take_all(group):
        payloads = []
        async for event in group:
            if isinstance(event, causalcast.Delivered):
                payloads.append(event.message.payload)
            if len(payloads) == 60:
                break
        return payloads

    with Cluster(1) as cluster:
        # Compression must not hide the size of what is queued.
        sender = cluster.group("a", stack=stack, journal=False, send_only=True, compression="always")
        reader = cluster.group("a.1", stack=stack, journal=False, compression="always")
        cluster.advance(1)
        payloads = [bytes([number]) * 50_000 for number in range(60)]
        for payload in payloads:
            cluster.run(sender.broadcast(payload))
            cluster.advance(0.02)
        assert 8 <= reader.untaken <= 20
        assert cluster.run(take_all(reader)) == payloads
