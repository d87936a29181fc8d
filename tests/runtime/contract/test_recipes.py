"""The code of the guide to groups, taken from the page, on every system that accepts it.

Only the name, addresses, secret, stack and folder are replaced. Each recipe meets several topics and a restart.
"""

import ast
import asyncio
import contextlib
import inspect
import itertools
import json
import sqlite3
import time
from types import SimpleNamespace

import pytest

import causalcast
from causalcast import Delivered, Message
from harness.ports import free_address
from tests.runtime.contract.recipes import (
    CACHE,
    CONSUMER,
    HELLO,
    PUBLISHER,
    REGISTER,
    THREADS,
    TOPIC_READER,
    TRANSFER,
)
from tests.runtime.contract.scene import SYSTEMS, promise, systems_with, until, way_in


def topics_of(stack):
    return ("", "news", "orders") if stack in systems_with("topics") else ("",)


def library(open_member):
    """Return a stand-in for the module `causalcast`, whose `open` leaves name and addresses to `open_member`."""

    def open_(_name, *, listen, peers=None, join=None, secret_file=None, **options):
        return open_member(**options)

    return SimpleNamespace(**{name: getattr(causalcast, name) for name in causalcast.__all__} | {"open": open_})


async def run(recipe, names=None, **given):
    """Run a recipe, and return the names that it has defined. They are in `names` while it runs."""
    names = {} if names is None else names
    names |= {"asyncio": asyncio, "causalcast": causalcast, "json": json, "time": time} | given
    result = eval(compile(recipe, "groups.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
    if inspect.iscoroutine(result):
        await result
    return names


async def start(scene, name, **options):
    group = await scene.start(name, **options)
    for topic in filter(None, topics_of(scene.stack)):
        await group.topic(topic).subscribe()
    return group


async def start_recipe(scene, recipe, **given):
    """Run a recipe that opens a member and reads for ever, as `r.b`. Return its task once it has subscribed."""
    entered = asyncio.Event()

    @contextlib.asynccontextmanager
    async def open_member(**options):
        group = await start(scene, "r.b", **{"journal": True} | options)
        entered.set()
        yield group

    task = scene.spawn(run(recipe, causalcast=library(open_member), **given))
    await entered.wait()
    return task


async def publish(scene, send, word):
    """Send two messages in each topic, let them arrive, and return their payloads."""
    payloads = []
    for number, topic in itertools.product(range(2), topics_of(scene.stack)):
        payloads.append(f"{word} {topic} {number}".encode())
        await send(payloads[-1], topic)
    await asyncio.sleep(3)
    return payloads


@promise("stability")
async def test_the_first_program_prints_each_message_and_its_stability(scene):
    sender = await start(scene, "r", send_only=True)
    for word in ("before", "after"):
        printed = {}
        await start_recipe(scene, HELLO, print=printed.__setitem__)
        await asyncio.sleep(3)
        sent = await publish(scene, sender.broadcast, word)
        assert [payload for payload, is_concurrent in printed.items() if is_concurrent is False] == sent
        assert list(printed.values()).count("is stable") == len(sent) + 1
        await scene.kill("r.b")


@promise("journal")
async def test_the_site_stores_its_own_and_others_messages_once_over_crashes_and_a_replaced_sender(scene):
    class Database(sqlite3.Connection):
        crashes = ""

        def __exit__(self, *_):
            if self.crashes == "before the commit":
                self.rollback()
            self.commit()
            if self.crashes:
                raise sqlite3.OperationalError(self.crashes)

    await start(scene, "r", send_only=True)
    sender = await start(scene, "r.a", send_only=True)
    sent = []
    with contextlib.closing(Database(":memory:")) as db:
        for db.crashes in ("before the commit", "after the commit", ""):
            site = {}
            consumer = await start_recipe(scene, CONSUMER, names=site, sqlite3=SimpleNamespace(connect=lambda _: db))
            sent += await publish(scene, lambda body, _, site=site: site["post"](body), f"own {db.crashes}")
            sent += await publish(scene, sender.broadcast, db.crashes)
            if db.crashes:
                assert str(consumer.exception()) == db.crashes
                await scene.kill("r.b")
        await sender.close()
        sender = await start(scene, "r.a", send_only=True)
        sent += await publish(scene, sender.broadcast, "replaced")
        assert sorted(payload for (payload,) in db.execute("select body from comments")) == sorted(sent)


@promise("state")
async def test_a_joining_consumer_copies_the_earlier_rows(scene):
    rows = [("r:1", b"text"), ("r:2", b"\xff\x00")]
    with contextlib.ExitStack() as exits:
        for name, stored in (("r", rows), ("r.a", []), ("r.b", rows[:1])):
            db = exits.enter_context(contextlib.closing(sqlite3.connect(":memory:")))
            db.execute("create table comments (id text primary key, body)")
            db.executemany("insert into comments values (?, ?)", stored)
            names = await run(TRANSFER, db=db, options={"journal": True, "redeliver": True, "echo": True})
            group = await scene.start(name, **names["options"])
            scene.spawn(acknowledge_all(group))
            assert sorted(db.execute("select * from comments")) == rows


async def acknowledge_all(group):
    async for _ in group:
        group.done()


@promise("state")
async def test_the_cache_keeps_its_writes_over_a_crash_and_gets_those_that_it_missed(scene):
    async def open_cache(name):
        names = await run(CACHE, causalcast=library(lambda **options: scene.open(name, **options)))
        cache = names["Cache"](name, ..., ...)
        await cache.group.__aenter__()
        return cache

    first = await open_cache("r")
    second = await open_cache("r.b")
    await second.put("tea", "green")
    await second.put("milk", "old")
    await scene.kill("r.b")
    await first.put("milk", "fresh")
    for topic in topics_of(scene.stack):
        await first.group.broadcast(json.dumps({"key": f"in {topic}", "value": 1, "stamp": [1, "r"]}).encode(), topic)
    second = await open_cache("r.b")
    await until(lambda: dict(first.group.state) == dict(second.group.state))
    assert [second.get(key) for key in ("tea", "milk", "in news", "in orders")] == ["green", "fresh", "1", "1"]


@pytest.mark.parametrize("stack", SYSTEMS)
def test_a_threaded_program_sends_before_and_after_its_restart(stack):
    addresses = {name: free_address() for name in ("r", "r.a")}

    def open_member(name="r.a", **options):
        return causalcast.open(name, listen=addresses[name], stack=stack, **way_in(stack, name, addresses), **options)

    topics = topics_of(stack)[1:]
    with contextlib.ExitStack() as exits:
        reader = exits.enter_context(causalcast.SyncGroup(open_member("r")))
        events = iter(lambda: reader.receive(timeout=60), None)
        received = (event.message.id for event in events if isinstance(event, Delivered))
        ids = set()
        for _ in range(2):
            names = {"causalcast": library(open_member)}
            exec(THREADS, names)
            member = exits.enter_context(names["member"])
            sent = [Message(b"", names["tag"]).id]
            for topic in topics:
                reader.subscribe(topic)
                member.subscribe(topic)
                sent.append(Message(b"", member.broadcast(b"", topic), topic).id)
            assert sorted(itertools.islice(received, len(sent))) == sorted(sent)
            assert ids.isdisjoint(sent)
            ids.update(sent)
            member.close()


@promise("topics")
async def test_the_publisher_reaches_a_subscriber_before_and_after_its_restart(scene):
    (events,) = scene.read(await start(scene, "r"))
    sent = []
    for _ in range(2):
        group = await scene.start("r.b", journal=True)
        for topic in ("news", "orders"):
            names = await run(PUBLISHER.replace('"news"', repr(topic)), group=group)
            sent.append(Message(b"hello", names["tag"], topic).id)
            await asyncio.sleep(3)
            if scene.has("subscribers"):
                group.unsubscribe(topic)
        await scene.kill("r.b")
    assert [event.message.id for event in events if isinstance(event, Delivered)] == sent
    assert len(set(sent)) == 4


@promise("subscribers")
async def test_the_reader_of_a_topic_prints_only_that_topic_and_catches_up(scene):
    sender = await start(scene, "r", send_only=True)
    printed = []
    sent = []
    for word in ("before", "after"):
        group = await start(scene, "r.b", journal=True)
        scene.spawn(run(TOPIC_READER, news=group.topic("news"), print=printed.append))
        sent += await publish(scene, sender.broadcast, word)
        assert printed == [payload for payload in sent if b"news" in payload]
        await scene.kill("r.b")
        sent += await publish(scene, sender.broadcast, "meanwhile")


def test_the_register_keeps_the_last_value_of_each_concurrent_burst(causal_cluster):
    a, b = causal_cluster.bus("a"), causal_cluster.bus("b")

    async def main():
        names = {"values": []}
        async with a.subscribe("t") as messages:
            for bus, number in itertools.product((a, b), range(5)):
                await bus.publish("t", b"%s%d" % (bus.name.encode(), number))
            for _ in range(10):
                await run(REGISTER, names, message=await anext(messages))
        return [each.payload for each in names["values"]]

    assert causal_cluster.run(main()) == [b"a4", b"b4"]
