"""What bursts and many topics cost on `locamu` and `vcube-ps`, in counts that do not depend on the machine."""

import asyncio
import sys
from pathlib import Path

import pytest

import causalcast
from causalcast import Delivered, Subscribed
from causalcast.protocols.locamu.locamu import COLLECT_BYTES
from causalcast.runtime.hosts.locamu.host import LoCaMuHost
from causalcast.runtime.transport.frames import LinkError
from causalcast.testing import Cluster
from tests.clock import until

TREES = ["locamu", "locamu(routed=true)"]
STAR = ("hub", "hub.a", "hub.b", "hub.c")
COUNTED = tuple(str(Path(causalcast.__file__).parent / part) for part in ("protocols", "runtime"))


class Members:
    """Members of a cluster that take each event at once."""

    def __init__(self, cluster, stack, names, **options):
        self.cluster = cluster
        self.events = {name: [] for name in names}
        self._readers = {}
        for name in names:
            cluster.group(name, stack=stack, compression="never", **{"journal": False} | options)
        for name in names:
            self.read(name)
        cluster.advance(15)

    def read(self, name):
        async def read():
            async for event in self.cluster[name]:
                self.events[name].append(event)

        async def begin():
            self._readers[name] = asyncio.create_task(read())

        self.cluster.run(begin())

    def kill(self, name):
        self._readers.pop(name).cancel()
        self.cluster.kill(name)

    def of(self, name, kind):
        return [event for event in self.events[name] if type(event) is kind]

    def messages(self, name):
        return [event.message for event in self.of(name, Delivered)]

    async def subscribe(self, names, topics):
        wanted = {name: len(self.of(name, Subscribed)) + len(topics) for name in names}
        for topic in topics:
            for name in names:
                self.cluster[name].subscribe(topic)
        await until(lambda: all(len(self.of(name, Subscribed)) == count for name, count in wanted.items()))

    async def burst(self, name, count, topic="t"):
        return [await self.cluster[name].broadcast(b"%d" % number, topic) for number in range(count)]

    async def steady(self, name):
        for _ in range(10):
            await self.cluster[name].broadcast(b"", "t")
            await asyncio.sleep(1)

    def count(self, kind, work):
        """Return how many calls or lines of the protocols and the runtime there are during `work`."""
        count = 0

        def trace(frame, event, _):
            nonlocal count
            if not frame.f_code.co_filename.startswith(COUNTED):
                return None
            count += event == kind
            return trace if kind == "line" else None

        earlier = sys.gettrace()
        sys.settrace(trace)
        try:
            self.cluster.run(work, timeout=600)
        finally:
            sys.settrace(earlier)
        return count


@pytest.fixture
def cluster():
    with Cluster() as made:
        made.network.delay = lambda sender, receiver: 0.0002
        yield made


@pytest.fixture
def members(cluster):
    made = []

    def make(*arguments, **options):
        made.append(Members(cluster, *arguments, **options))
        return made[-1]

    yield make
    for each in made:
        for name in each.events:
            each.kill(name)


@pytest.mark.parametrize("stack", TREES)
def test_a_tree_takes_a_burst_in_a_few_calls_for_each_delivery(cluster, members, stack):
    tree = members(stack, STAR)
    cluster.run(tree.subscribe(STAR[1:3], ["t"]))

    async def burst():
        await tree.burst("hub.c", 2_000)
        await until(lambda: len(tree.messages("hub.a")) == len(tree.messages("hub.b")) == 2_000)

    assert tree.count("call", burst()) / 4_000 < 8


@pytest.mark.parametrize("stack", TREES)
@pytest.mark.parametrize("journal", [False, True])
def test_each_message_of_a_burst_arrives_with_the_tag_that_its_publisher_got(cluster, members, stack, journal):
    tree = members(stack, STAR, journal=journal)
    cluster.run(tree.subscribe(["hub.a"], ["t", "u"]))
    sent = []
    for topic, count in (("t", 300), ("u", 3), ("t", 100), ("", 50)):
        tags = cluster.run(tree.burst("hub.c", count, topic))
        sent += [causalcast.Message(b"%d" % number, tag, topic) for number, tag in enumerate(tags)]
    cluster.advance(10)
    assert [(each.id, each.payload) for each in tree.messages("hub.a")] == [(each.id, each.payload) for each in sent]
    assert cluster["hub.c"].status().broadcasts == len(sent)
    assert not any(cluster[name].status().tables["kept"] for name in STAR)


@pytest.mark.parametrize("stack", TREES)
def test_a_journal_replays_bursts_and_collections_to_the_same_frames(cluster, members, limits, stack):
    limits(COLLECT_BYTES=20_000)
    tree = members(stack, STAR, journal=True)
    cluster.run(tree.subscribe(["hub.a"], ["t"]))
    for _ in range(3):
        cluster.run(tree.burst("hub.c", 400))
        cluster.advance(0.1)
        tree.kill("hub")
        cluster.restart("hub")
        tree.read("hub")
    cluster.advance(10)
    assert [each.tag.counter for each in tree.messages("hub.a")] == [*range(1, 1_201)]
    assert not any(cluster[name].status().tables["kept"] for name in STAR)


@pytest.mark.parametrize("stack", TREES)
@pytest.mark.parametrize("ending", ["close", "leave"])
def test_a_publisher_that_ends_right_after_a_burst_loses_none_of_it(cluster, members, stack, ending):
    tree = members(stack, STAR)
    cluster.run(tree.subscribe(["hub.a"], ["t"]))

    async def publish_and_end():
        await tree.burst("hub.c", 10)
        await getattr(cluster["hub.c"], ending)()

    cluster.run(publish_and_end())
    cluster.advance(1)
    assert len(tree.messages("hub.a")) == 10


def test_a_burst_is_taken_up_to_a_frame_that_is_no_message(cluster, members, monkeypatch):
    received = LoCaMuHost.received
    refused = []

    def garbling(host, link, bodies):
        if host.name != "hub" or refused or len(bodies) < 8:
            return received(host, link, bodies)
        try:
            return received(host, link, [*bodies[:6], b"\xc1", *bodies[7:]])
        except LinkError as error:
            refused.append(error)
            raise

    tree = members("locamu", STAR[:2])
    monkeypatch.setattr(LoCaMuHost, "received", garbling)
    cluster.run(tree.burst("hub.a", 100, ""))
    cluster.advance(10)
    assert refused
    assert [each.tag.counter for each in tree.messages("hub")] == [*range(1, 101)]


@pytest.mark.parametrize("stack", TREES)
def test_a_healthy_tree_keeps_a_bounded_number_of_bytes_at_any_rate(cluster, members, stack):
    tree = members(stack, STAR[:3])
    cluster.run(tree.subscribe(["hub.a"], ["t"]))
    payload = bytes(2**20)
    kept = []

    async def publish():
        for _ in range(60):
            await cluster["hub.b"].broadcast(payload, "t")
            await asyncio.sleep(0.01)
            kept.extend(cluster[name].status().tables["kept"] for name in STAR[:3])
        await until(lambda: len(tree.messages("hub.a")) == 60)

    cluster.run(publish())
    assert max(kept) * len(payload) <= 3 * COLLECT_BYTES


def test_a_message_of_a_routed_tree_costs_the_same_beside_many_quiet_topics(cluster, members):
    tree = members(TREES[1], STAR[:3])

    def lines_beside(topics):
        cluster.run(tree.subscribe(["hub.a"], topics))
        cluster.run(tree.steady("hub.b"))
        return tree.count("line", tree.steady("hub.b"))

    alone = lines_beside(["t"])
    assert lines_beside([f"other{number}" for number in range(300)]) < 1.1 * alone


def test_a_subscription_to_a_cube_costs_the_same_among_ten_times_the_topics(members):
    cube = members("vcube-ps", ("a", "b"))
    few, many = (
        cube.count("line", cube.subscribe(["a"], [f"{count}/{number}" for number in range(count)])) / count
        for count in (40, 400)
    )
    assert many < 1.1 * few


@pytest.mark.parametrize("publisher", ["subscribes", "borrows"])
def test_a_message_of_a_cube_costs_the_same_beside_many_recently_used_topics(cluster, members, publisher):
    cube = members("vcube-ps", ("a", "b"))

    async def use(topics):
        await cube.subscribe("ab" if publisher == "subscribes" else "b", topics)
        for topic in topics:
            await cluster["a"].broadcast(b"", topic)
        await asyncio.sleep(11)

    cluster.run(use(["t"]))
    alone = cube.count("line", cube.steady("a"))
    cluster.run(use([f"other{number}" for number in range(200)]))
    assert cube.count("line", cube.steady("a")) < 1.05 * alone
