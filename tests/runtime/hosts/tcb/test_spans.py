"""Bursts travel and are taken as spans. An application sees what it would see without them."""

import asyncio
from unittest import mock

import pytest

from causalcast import Delivered, GroupClosedError, PayloadTooLargeError, Stable
from causalcast.runtime.hosts.tcb.host import TCBHost
from causalcast.runtime.links.member_link import MemberLink
from causalcast.testing import Cluster
from tests.runtime.internals import host_of

BURST = 100


async def burst(group, count=BURST):
    return [await group.broadcast(b"%d" % number) for number in range(count)]


async def take(group, kind, count):
    events = []
    async for event in group:
        if type(event) is kind:
            events.append(event)
            if len(events) == count:
                break
    return events


def three(cluster, **options):
    groups = [cluster.group(name, **options) for name in "abc"]
    cluster.advance(1)
    return groups


def fields(tag):
    return tag.origin, tag.counter, tag.context, tag.counts


@pytest.mark.parametrize("journal", [False, True])
@pytest.mark.parametrize("taken", [7, 40, 66, BURST])
def test_a_message_that_is_sent_amid_a_span_follows_exactly_what_was_taken(taken, journal):
    async def main():
        tags = await burst(a)
        await asyncio.sleep(1)
        events = await take(b, Delivered, taken)
        assert [fields(event.message.tag) for event in events] == list(map(fields, tags[:taken]))
        answer = await b.broadcast(b"answer")
        assert [tag < answer for tag in tags] == [number < taken for number in range(BURST)]
        assert b.status().deliveries == taken

    with Cluster(seed=1) as cluster:
        a, b, _ = three(cluster, journal=journal)
        cluster.run(main())


def test_what_is_taken_of_a_span_becomes_stable_although_the_application_stops_there():
    async def main():
        tags = await burst(a)
        await asyncio.sleep(1)
        for group in (b, c):
            await take(group, Delivered, 30)
        assert [event.tag for event in await take(a, Stable, 30)] == tags[:30]
        await asyncio.sleep(1)
        assert (a.status().stable, a.status().unstable, a.untaken) == (30, BURST - 30, 0)

    with Cluster(seed=1) as cluster:
        a, b, c = three(cluster, journal=False)
        cluster.run(main())


AMID_A_BURST = {
    "take": anext,
    "yield": lambda _: asyncio.sleep(0),
    "sleep": lambda _: asyncio.sleep(0.05),
    "other topic": lambda group: group.broadcast(b"other", "other"),
    "large": lambda group: group.broadcast(bytes(40_000)),
    "send": lambda group: asyncio.sleep(0, group.send(b"at once")),
    "commit": lambda group: group.commit(),
    "status": lambda group: asyncio.sleep(0, group.status().broadcasts),
    "links": lambda group: asyncio.sleep(0, [link.lag for link in group.links()]),
}


@pytest.mark.sampled(4)
@pytest.mark.parametrize("topic", ["", "topic"])
@pytest.mark.parametrize("step", AMID_A_BURST)
@pytest.mark.parametrize("journal", [False, True])
def test_the_tag_that_a_burst_returns_is_the_one_that_others_get_whatever_comes_between(
    monkeypatch, journal, step, topic
):
    async def main():
        await burst(b)
        await asyncio.sleep(1)
        sent = []
        for count in (150, 45, 1300, 1, 70):
            for number in range(count):
                payload = b"%d" % number * (number % 3)
                sent.append((fields(await a.broadcast(payload, topic)), payload, topic))
            result = await AMID_A_BURST[step](a)
            if step in ("status", "links"):
                assert result in (len(sent), [len(sent)] * 2)
        total = a.status().broadcasts
        await a.close()
        messages = [event.message for event in await take(c, Delivered, BURST + total)]
        got = [(fields(each.tag), each.payload, each.topic) for each in messages if each.tag.origin == "a"]
        assert [each[0][1] for each in got] == list(range(1, total + 1))
        assert [got[each[0][1] - 1] for each in sent] == sent
        assert all((payload == b"other") == (label == "other") for _, payload, label in got)

    singles = mock.create_autospec(TCBHost.broadcast, side_effect=TCBHost.broadcast)
    monkeypatch.setattr(TCBHost, "broadcast", singles)
    with Cluster(seed=1) as cluster:
        a, b, c = three(cluster, journal=journal)
        cluster.run(main())
    assert singles.call_count < 600


def test_a_burst_stops_at_the_bound_of_unstable_messages(limits):
    limits(UNSTABLE_MESSAGES=700, ABSENT_S=100.0)

    async def main():
        sending = asyncio.create_task(burst(a, 1000))
        await asyncio.sleep(1)
        assert (a.status().broadcasts, a.has_room) == (700, False)
        await asyncio.gather(sending, take(a, Stable, 1000), take(b, Delivered, 1000), take(c, Delivered, 1000))

    with Cluster(seed=1) as cluster:
        a, b, c = three(cluster, journal=False)
        cluster.run(main())


def test_a_burst_is_refused_what_a_single_message_is_refused():
    async def main():
        for wrong, error in (("text", TypeError), (bytes(a.payload_limit + 1), PayloadTooLargeError)):
            await burst(a)
            with pytest.raises(error):
                await a.broadcast(wrong)
        await burst(a)
        await a.close()
        with pytest.raises(GroupClosedError):
            await a.broadcast(b"late")
        await take(b, Delivered, 3 * BURST)

    with Cluster(seed=1) as cluster:
        a, b, _ = three(cluster, journal=False)
        cluster.run(main())


def test_a_member_that_reads_no_spans_gets_single_messages(monkeypatch):
    def bytes_for_a_burst():
        with Cluster(seed=1) as cluster:
            a, b, _ = three(cluster, journal=False, compression="never")
            before = b.status().received_bytes
            tags = cluster.run(burst(a))
            assert [event.message.tag for event in cluster.run(take(b, Delivered, BURST))] == tags
            return b.status().received_bytes - before

    with_spans = bytes_for_a_burst()
    monkeypatch.setattr(MemberLink, "reads_spans", property(lambda _: False, lambda *_: None))
    assert bytes_for_a_burst() > 4 * with_spans


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(6))
def test_spans_survive_broken_connections_snapshots_and_kills(limits, monkeypatch, seed):
    limits(JOURNAL_INPUTS=150 if seed % 2 else 10**6, WRITE_CHUNK=100 if seed % 3 == 0 else 2**17)
    spans = []
    received = TCBHost.received

    def noting(host, link, bodies):
        spans.extend(body for body in bodies if body.startswith(b"\xc1\x02"))
        received(host, link, bodies)

    def apply_at(name):
        def apply(message):
            state = cluster[name].state
            key = message.tag.origin
            assert int(state.get(key, b"0")) == message.tag.counter - 1
            state[key] = b"%d" % message.tag.counter

        return apply

    monkeypatch.setattr(TCBHost, "received", noting)
    with Cluster(seed=seed) as cluster:
        draw = cluster.random
        for name in "abc":
            cluster.group(name, apply=apply_at(name))
        for _ in range(12):
            sender, victim = draw.choices("abc", k=2)
            cluster.run(burst(cluster[sender], 40))
            cluster.run(cluster[sender].commit())
            cluster.advance(draw.choice((0.001, 0.003, 0.01, 0.1)))
            if draw.random() < 0.5:
                cluster.kill(victim)
                cluster.restart(victim)
            else:
                cluster.partition(victim, set("abc") - {victim})
                cluster.heal()
            cluster.advance(draw.choice((0.01, 1)))
        cluster.advance(10)
        for name in "abc":
            assert sum(int(cluster[name].state.get(origin, b"0")) for origin in "abc") == 12 * 40
            assert (cluster[name].members.names, cluster[name].status().tables["graph"]) == (tuple("abc"), 0)
    assert spans


def counted(monkeypatch, method):
    counter = mock.create_autospec(getattr(TCBHost, method), side_effect=getattr(TCBHost, method))
    monkeypatch.setattr(TCBHost, method, counter)
    return counter


@pytest.mark.parametrize("inputs", [70, 10**6])
@pytest.mark.parametrize("count", [45, 150, 1100])
def test_a_kill_amid_a_grant_loses_and_repeats_nothing(limits, monkeypatch, count, inputs):
    """The journal's tail is so small that it also fills amid grants."""
    limits(JOURNAL_INPUTS=inputs, TAIL_BYTES=8192)

    async def killed_after(group, work):
        result = await work
        was_granted.append(group._grants.open is not None)  # noqa: SLF001 - nothing public shows a grant
        cluster.kill(group.name)
        return result

    async def send_more():
        await burst(cluster["a"], 1)
        await asyncio.sleep(5)
        return await take(cluster["b"], Delivered, 6)

    was_granted = []
    with Cluster(seed=1) as cluster:
        a, b, _ = three(cluster)
        tags = cluster.run(killed_after(a, burst(a, count)))
        cluster.restart("a")
        tags += cluster.run(burst(cluster["a"], 50))
        cluster.advance(5)
        events = cluster.run(killed_after(b, take(b, Delivered, count + 45)))
        cluster.restart("b")
        events += cluster.run(send_more())
        assert [fields(event.message.tag) for event in events[:-1]] == list(map(fields, tags))
        assert [event.message.payload for event in events] == [b"%d" % n for n in (*range(count), *range(50), 0)]
    assert was_granted[0]
    assert was_granted[1] or inputs == 70


@pytest.mark.parametrize("journal", [False, True])
@pytest.mark.parametrize("away_s", [0.5, 15])
def test_a_member_that_catches_up_takes_spans_and_so_do_the_others(limits, monkeypatch, away_s, journal):
    """After a short cut the links resend single frames. After a long one, the member is supplied from pages."""
    limits(PAGE_WEIGHT=400_000, MARKS_WHILE_ABSENT=1, RESEND_FRAMES=10**5 if away_s < 1 else 1500)
    count = 4000
    takes = counted(monkeypatch, "take")

    async def read(group):
        events = []
        async for event in group:
            if type(event) is Stable:
                events.append(event.tag.counter)
                if len(events) == count:
                    return events
        return events

    async def main():
        readers = [asyncio.create_task(read(group)) for group in (a, b, c)]
        await asyncio.sleep(away_s)
        await burst(a, count)
        await asyncio.sleep(0.5)
        assert bool(a.status().tables["pages"]) == (away_s > 1)
        takes.reset_mock()
        cluster.heal()
        assert await asyncio.gather(*readers) == [list(range(1, count + 1))] * 3

    with Cluster(seed=1) as cluster:
        a, b, c = three(cluster, journal=journal)
        cluster.partition({"a", "b"}, "c")
        cluster.run(main(), timeout=120)
    assert takes.call_count < 4 * count / 5


@pytest.mark.parametrize("stable", [False, True])
def test_a_member_that_has_taken_or_skipped_spans_of_stable_events_replays_its_journal(limits, stable):
    limits(TAIL_BYTES=8192)

    async def main():
        readers = [asyncio.create_task(take(group, Delivered, 10**6)) for group in (a, b, c)]
        await burst(a, 1500)
        await asyncio.sleep(10)
        for reader in readers:
            reader.cancel()

    with Cluster(seed=1) as cluster:
        a, b, c = three(cluster, stable=stable)
        cluster.run(main())
        for name in "ab":
            cluster.kill(name)
            status = cluster.restart(name).status()
            assert status.tables["graph"] == 0


@pytest.mark.parametrize("connected", ["", "b", "bc"])
def test_a_burst_is_in_all_links_after_a_turn_whoever_is_connected(connected):
    """A leaver takes the links' numbers for all that it has sent."""

    async def main():
        links = host_of(a).mesh.links
        before = {name: links[name].next_number for name in "bc"}
        await burst(a)
        await asyncio.sleep(0.0001)
        assert [links[name].next_number - before[name] for name in "bc"] == [BURST, BURST]

    with Cluster(seed=1) as cluster:
        a, _, _ = three(cluster, journal=False)
        cluster.partition({"a", *connected}, set("bc") - set(connected))
        cluster.advance(12)
        assert a.connected() == list(connected)
        cluster.run(main())
