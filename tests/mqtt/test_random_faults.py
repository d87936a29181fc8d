"""A tree under kills, restarts, cuts, stalls, replacements and edits of its users and rules, in virtual time.

Three sites are homes with prefixes, and most nodes drop old messages with QoS 0. What clients see is judged, and also
what the homes' lines carry, and a quiet site's syncs.
"""

import asyncio
import contextlib
import itertools
import random
import sys
from typing import NamedTuple
from unittest import mock

import pytest

from causalcast.mqtt import broker, server
from causalcast.mqtt import limits as bounds
from causalcast.mqtt.ages import ANSWER_S, MessageAges
from causalcast.mqtt.auth import edited_file
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.broker import MqttBroker
from causalcast.mqtt.copier import RetainedCopier
from causalcast.mqtt.directory import PrefixDirectory
from causalcast.mqtt.messages import MqttPublication
from causalcast.mqtt.retained import RetainedMessages
from causalcast.mqtt.sessions import MqttSession, SessionLedger, SharedMessage
from causalcast.virtual.network import Wire
from harness.mqtt import password_line
from harness.mqtt_packets import framed, publish, subscribe
from tests.effort import examples
from tests.mqtt import edits
from tests.mqtt.nodes import PUBACK, PUBCOMP, PUBREC, PUBREL, login, parse_publish
from tests.mqtt.virtual import simulate

HOMES = {"hq.hub.home": b"all/home/", "hq.hub.house": b"all/house/", "hq.hut": b"all/hut/"}
NAMES = ("hq", "hq.hub", "hq.hub.a", "hq.hub.b", "hq.hub.a.x", "hq.side", *HOMES)
MAX_AGE_S = 2
SETTINGS = {name: {"max_age_s": MAX_AGE_S, "prefix": HOMES.get(name, b"")} for name in NAMES[1:]}
LEAVES = ("hq.hub.b", "hq.hub.a.x")
FAULTS = 12
KEEP_ALIVE_S = 8
USERS = ("reader", "cart", "lamp")
RULES = "user reader\ntopic #\ntopic deny firmware\nuser cart\ntopic write all/+\nuser lamp\ntopic firmware\n"
FIRMWARE = random.Random(0).randbytes(200_000)
WAYS = [each for each in edits.WAYS if sys.platform == "linux" or each is not edits.recreate]
LAMPS = 12
BACKLOG_BYTES = 10 * len(FIRMWARE)
"""Enough for the day's traffic, but not for a copy of the firmware for each lamp."""


def now():
    return asyncio.get_running_loop().time()


class Device:
    """A client with a persistent session, which reconnects and repeats what is not acknowledged."""

    def __init__(self, name, node, status=None):
        """With a `status` topic it has a will and a birth message. Without one it subscribes to everything."""
        self.name = name
        self.node = node
        self.status = status
        self.got = []
        self.got_at = {}
        self.seen = []
        """The payloads of the events that it has published or received."""
        self.sessions = 0
        self.refusals = 0
        self.is_subscribed = False
        self.unacknowledged = {}
        self.unreleased = set()
        self.numbers = itertools.count(2)
        self.pause_s = 0
        self.client = None
        self.tasks = [asyncio.create_task(each) for each in (self.run(), self.ping())]

    def send(self, packet):
        if self.client is not None:
            self.client.send(packet)

    def publish(self, topic, payload, qos, *, retain=False):
        number = next(self.numbers)
        packet = publish(topic, payload, qos, number, retain=retain)
        if qos:
            self.unacknowledged[number] = packet
        self.send(packet)

    def go_away(self, seconds):
        self.pause_s = seconds
        if self.client is not None:
            self.client.writer.close()

    def fall_silent(self):
        for task in self.tasks:
            assert task.cancel(), task.result()

    async def ping(self):
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            self.send(framed(0xC0))

    async def run(self):
        while True:
            with contextlib.suppress(OSError):
                will = self.status and (self.status, b"offline")
                user = login("cart" if self.status else "reader")
                self.client = await self.node.client(self.name, will=will, keep_alive=KEEP_ALIVE_S, **user)
                self.refusals += self.client.connack[1] != 0
                self.pause_s = 0
                self.sessions += not self.client.connack[0]
                self.send(b"".join(self.unacknowledged.values()))
                if self.status:
                    self.publish(self.status, b"online", 1, retain=True)
                elif not self.is_subscribed:
                    self.send(subscribe(b"#"))
                while packet := await self.client.read():
                    self.handle(*packet)
            self.client = None
            await asyncio.sleep(0.3 + self.pause_s)

    def handle(self, first, body):
        number = int.from_bytes(body[:2])
        if first >> 4 == 3:
            got = parse_publish(first, body)
            if got.number not in self.unreleased:
                self.got.append(got)
                if got.topic.endswith(b"event"):
                    self.seen.append(got.payload)
                    self.got_at[got.payload] = now()
            if got.qos == 2:
                self.unreleased.add(got.number)
            if got.qos:
                self.client.acknowledge(PUBREC if got.qos == 2 else PUBACK, got.number)
        elif first == PUBREL:
            self.unreleased.discard(number)
            self.client.acknowledge(PUBCOMP, number)
        elif first == PUBREC:
            self.unacknowledged[number] = framed(PUBREL, body)
            self.send(self.unacknowledged[number])
        elif first in (PUBACK, PUBCOMP):
            self.unacknowledged.pop(number, None)
        self.is_subscribed |= first == 0x90


class Published(NamedTuple):
    """An event: a publication with QoS 0 or 2 that is not retained."""

    by: Device
    reach: bytes
    causes: list[bytes]
    subscribers: list[Device]
    """Those who must get it."""
    topic: bytes
    qos: int
    at: float

    def topic_at(self, node):
        """Its topic at a node, or `None` if it must not come in."""
        if node is self.by.node:
            return self.topic
        prefix = HOMES.get(node.name, b"")
        return self.in_tree.removeprefix(prefix) if self.in_tree.startswith(prefix) else None

    @property
    def in_tree(self):
        return HOMES.get(self.by.node.name, b"") + self.topic

    def may_overtake(self, cause):
        """Whether a node can pass it on that does not carry `cause`: a sibling, or a home that `cause` is not for."""
        homes = (each for each in HOMES.values() if self.in_tree.startswith(each))
        return self.reach == b"all" and (cause.reach == b"up" or any(not cause.in_tree.startswith(h) for h in homes))

    def reaches(self, node):
        origin = self.by.node.name
        if self.topic_at(node) is None:
            return False
        return {b"all": True, b"up": f"{origin}.".startswith(f"{node.name}."), b"local": node.name == origin}[
            self.reach
        ]


class Day:
    """One run. Each node has a client that reads all and writes at random, and three carts move between nodes."""

    def __init__(self, seed, network, nodes):
        self.chance = random.Random(seed)
        self.network = network
        self.nodes = nodes
        self.readers = {node: Device("reader", node) for node in nodes}
        self.carts = [Device(f"cart{number}", nodes[number], b"all/cart%d" % number) for number in range(3)]
        self.events = {}
        self.replacements = 0
        self.lamps = {node: [] for node in nodes}
        """The clients that have subscribed to the retained firmware, and have not acknowledged it."""
        self.found = []
        self.editing = asyncio.Lock()
        """No node starts during an edit, since it would know no earlier version of the file."""
        self.has_wrong_clocks = seed % 4 == 3
        if self.has_wrong_clocks:
            for node in nodes:
                node.machine.clock_offset_s = self.chance.uniform(-3600, 3600)

    def topic(self, writer, name):
        """Half of what other nodes publish for all is for one of the homes."""
        is_for_home = name.startswith(b"all/") and writer.node.name not in HOMES and self.chance.random() < 0.5
        return self.chance.choice([*HOMES.values()]) + name if is_for_home else name

    def overhear(self, wire, data, write=Wire.write):
        """Stands for `Wire.write`, and looks for topics that a home must not be sent."""
        if (own := HOMES.get(wire.other.host)) and wire.host in NAMES:
            others = (b"firmware", b"all/cart", *(each + b"all/" for each in HOMES.values() if each != own))
            self.found += [("overheard", (wire.other.host, each)) for each in others if each in bytes(data)]
        write(wire, data)

    def say(self, writer, reach, qos=2, *, is_calm=False):
        payload = (b"%d" % len(self.events)).ljust(self.chance.choice((1, 1, 4000)))
        subscribers = [each for each in self.readers.values() if each.is_subscribed and (qos or is_calm)]
        topic = self.topic(writer, reach + b"/event")
        self.events[payload] = Published(writer, reach, [*writer.seen], subscribers, topic, qos, now())
        writer.seen.append(payload)
        writer.publish(topic, payload, qos)

    async def work(self):
        chance = self.chance
        for number in itertools.count():
            await asyncio.sleep(chance.choice((0, 0.002, 0.4)))
            writer = self.readers[chance.choice(self.nodes)]
            reach = chance.choice((b"all", b"all", b"up", b"local"))
            draw = chance.random()
            if draw < 0.45:
                self.say(writer, reach, chance.choice((0, 2, 2)))
            elif draw < 0.95 and (reach != b"up" or writer.node.name in LEAVES):
                # The topics move on, so that a later value does not hide an earlier fault.
                topic = self.topic(writer, b"%b/value/%d" % (reach, number // 30 + chance.randrange(2)))
                writer.publish(topic, b"%d" % number if draw < 0.8 else b"", chance.choice((1, 2)), retain=True)
            elif draw > 0.97:
                writer.go_away(chance.uniform(0, 8))

    async def start(self, node):
        async with self.editing:
            await node.start()

    async def administer(self):
        """Keep writing both files anew. Each time one guest replaces the last, and all others keep their rights."""
        users, acl = self.nodes[0].files
        for number in itertools.count():
            await asyncio.sleep(self.chance.uniform(2, 14))
            node = self.chance.choice(self.nodes)
            guest = f"guest{number}"
            async with self.editing:
                witness = None
                with contextlib.suppress(OSError):
                    witness = await node.client("witness", clean=True, properties=b"", **login("lamp"))
                await self.chance.choice(WAYS)(acl, f"user {guest}\ntopic guest\n{RULES}", 1.5)
                await self.chance.choice(WAYS)(users, "".join(map(password_line, (guest, *USERS))), 1.5)
            if node.process is None or witness is None:
                continue
            expected = {guest: 0}
            if self.chance.random() < 0.5:
                node.process.context().run(node.server.reload)
                expected[f"guest{number - 1}"] = 5
            with contextlib.suppress(OSError):
                for user, code in expected.items():
                    if (await node.client("guest", clean=True, **login(user))).connack[1] != code:
                        self.found.append(("guest", (node.name, user)))
                await asyncio.sleep(1)
                answer = await witness.ask(framed(0xC0))
                if answer is not None and answer[1].startswith(b"\x87"):
                    self.found.append(("revoked", node.name))

    async def add_lamps(self, node):
        lamps = self.lamps[node]
        for _ in range(LAMPS):
            lamps.append(f"lamp{len(lamps)}")
            lamp = await node.client(lamps[-1], **login("lamp"))
            await lamp.ask(subscribe(b"firmware", options=1))
            lamp.writer.close()

    async def judge_lamps(self):
        for node, names in self.lamps.items():
            for name in names:
                lamp = await node.client(name, **login("lamp"))
                with contextlib.suppress(TimeoutError):
                    if lamp.connack[0] and await lamp.payloads(1) == [FIRMWARE]:
                        continue
                self.found.append(("firmware", (node.name, name)))

    async def heal(self):
        self.network.divide({})
        for node in self.nodes:
            if node.process is None:
                await self.start(node)

    async def fault(self):
        chance = self.chance
        node = chance.choice(self.nodes)
        kind = chance.choice(("kill", "kill", "stop", "cut", "cut", "stall", "heal", "replace"))
        if node.process is not None and node.name not in HOMES and chance.random() < 0.3:
            await self.add_lamps(node)
        if node.process is None:
            await self.start(node)
        elif kind in ("kill", "stop"):
            # The node ends with a queue for its client, or in the middle of their exchanges.
            is_away = chance.random() < 0.5
            if is_away:
                self.readers[node].go_away(3)
            for _ in range(3):
                self.say(self.readers[chance.choice(self.nodes)], b"all")
            await asyncio.sleep(chance.uniform(0, 2 if is_away else 0.03))
            await node.stop(kill=kind == "kill")
            if chance.random() < 0.5:
                await self.start(node)
        elif kind == "cut":
            self.network.divide(dict.fromkeys(chance.sample(NAMES, chance.randint(1, 3)), 1))
        elif kind == "stall":
            self.network.stall(*chance.sample(NAMES, 2), chance.uniform(1, 8))
        else:
            await self.heal()
        if kind == "replace":
            await self.heal()
            await asyncio.sleep(10)  # a join needs the near nodes
            self.readers[node].fall_silent()
            async with self.editing:
                await node.replace()
            self.lamps[node].clear()
            self.readers[node] = Device("reader", node)
            self.replacements += 1
        cart = self.carts.pop(0)
        cart.fall_silent()
        self.carts.append(Device(cart.name, chance.choice(self.nodes[: -len(HOMES)]), cart.status))

    async def be_calm(self):
        """All nodes are up and connected. Local QoS 0 must cause no sync, and no clock may cost a live message."""
        syncs = [node.machine.disk.sync_count for node in self.nodes]
        for reader in self.readers.values():
            self.say(reader, b"local", 0, is_calm=True)
        await asyncio.sleep(0.2)
        # A node's save of the minute may fall into this moment.
        if all(node.machine.disk.sync_count > count for node, count in zip(self.nodes, syncs, strict=True)):
            self.found.append(("written", syncs))
        for reach in (b"all", b"up", b"all"):
            self.chance.choice(self.nodes).machine.clock_offset_s += self.chance.uniform(-3600, 3600)
            for reader in self.readers.values():
                self.say(reader, reach, 0, is_calm=True)
            await asyncio.sleep(ANSWER_S)

    async def play(self):
        await (await self.nodes[0].client("maker", **login("lamp"))).publish(b"firmware", FIRMWARE, retain=True)
        working = asyncio.create_task(self.work())
        administering = asyncio.create_task(self.administer())
        for _ in range(FAULTS):
            await asyncio.sleep(self.chance.uniform(0.1, 5))
            await self.fault()
        assert working.cancel(), working.result()
        async with self.editing:
            assert administering.cancel(), administering.result()
        await self.heal()
        await asyncio.sleep(2)
        self.carts[0].fall_silent()
        await asyncio.sleep(100)
        await self.be_calm()
        retained = {node.name: await node.retained(**login("reader")) for node in self.nodes}
        for each in (*self.readers.values(), *self.carts[1:]):
            each.fall_silent()
        await self.judge_lamps()
        return [*self.found, *self.judge_events(), *self.judge_values(retained)]

    def judge_events(self):
        for node, reader in self.readers.items():
            arrived = [each.payload for each in reader.got if each.topic.endswith(b"event")]
            places = {payload: place for place, payload in enumerate(arrived)}
            if len(places) < len(arrived):
                yield "twice", node.name
            if reader.refusals:
                yield "refused", node.name
            if reader.sessions > 1 or reader.unacknowledged:
                yield "session", node.name
            topics = {each.payload: each.topic for each in reader.got if each.topic.endswith(b"event")}
            for payload, event in self.events.items():
                where = node.name, event.by.node.name, event.reach, int(payload)
                if payload not in places:
                    # The last messages of a replaced node may have gone with its disk.
                    if event.reaches(node) and reader in event.subscribers and event.by in self.readers.values():
                        yield "lost" if event.qos else "dropped", where
                elif not event.reaches(node):
                    yield "leaked", where
                elif topics[payload] != event.topic_at(node):
                    yield "renamed", where
                elif not event.qos and node.name in SETTINGS and self.is_old(reader.got_at[payload] - event.at):
                    yield "old", where
                else:
                    late = (self.events[each] for each in event.causes if places.get(each, 0) > places[payload])
                    if not all(map(event.may_overtake, late)):
                        yield "order", where

    def is_old(self, age_s):
        return age_s > MAX_AGE_S + ANSWER_S + 1.5

    def judge_values(self, retained):
        def part(name, prefix):
            return {each for each in retained[name].items() if each[0].startswith(prefix)}

        for node, reader in self.readers.items():
            last = {each.topic: each.payload for each in reader.got if not each.topic.endswith(b"event")}
            for topic, _ in {each for each in last.items() if each[1]} ^ part(node.name, b""):
                yield "stale", (node.name, topic)
            prefix = HOMES.get(node.name, b"")
            shared = {(prefix + topic, value) for topic, value in part(node.name, b"all/")}
            for topic, _ in shared ^ part("hq", prefix + b"all/"):
                yield "differs", (node.name, topic)
        # A second replacement may take the last copy of a value below the root.
        if self.replacements < 2 and part("hq.hub", b"up/") != part("hq", b"up/"):
            yield "differs", "up"
        if part("hq.side", b"up/"):
            yield "leaked", "up"
        states = [retained["hq"].get(cart.status) for cart in self.carts]
        if states != [b"offline", b"online", b"online"] and not self.has_wrong_clocks:
            yield "will", states


@pytest.fixture(autouse=True)
def small_backlog(limits):
    limits(bounds, BACKLOG_BYTES=BACKLOG_BYTES)


def faults_of(seed, folder):
    files = folder / "users", folder / "acl"
    edits.replace(files[0], "".join(map(password_line, USERS)))
    edits.replace(files[1], RULES)

    async def scene(network, *nodes):
        day = Day(seed, network, nodes)
        with mock.patch.object(Wire, "write", lambda wire, data: day.overhear(wire, data)):  # noqa: PLW0108 - binds
            return await day.play()

    return simulate(scene, folder / str(seed), NAMES, seed, files, SETTINGS)


# In seed 12, a node restarts after it has dialled a parent with more restarts.
# In seed 17, a home repeats a deletion at its start.
@pytest.mark.parametrize("seed", sorted({*range(examples(gate=1, full=100)), 12, 17}))
def test_clients_get_what_is_promised(tmp_path, seed):
    assert faults_of(seed, tmp_path) == []


def forgetful(session, *_):
    session.queue.clear()


def reversing(*arguments, connect=MqttBroker.connect):
    session, is_present = connect(*arguments)
    session.queue.reverse()
    return session, is_present


async def comparing_hashes(access, login, verify=MqttAccess.verify):
    if login.matched is None:
        await verify(access, login)
    elif access.needs_hash(login):
        login.matched = None


PLANTED = {
    "leaked": (MqttBroker, "reach_of", lambda *_: ""),
    "stale": (broker, "replace", lambda value, **_: broker.deletion_of(value)),
    "differs": (RetainedCopier, "receive", lambda *_: None),
    "will": (RetainedMessages, "version_of_will", lambda self, topic, *_: self.next_version(topic)),
    "lost": (MqttSession, "assume_sent", forgetful),
    "order": (MqttBroker, "connect", reversing),
    "refused": (edited_file, "REST_S", 0),
    "revoked": (MqttAccess, "verify", comparing_hashes),
    "old": (MessageAges, "check", lambda *_: None),
    "dropped": (MessageAges, "receive", lambda *_: None),
    "written": (MqttPublication, "is_fleeting", False),
    "renamed": (server, "with_prefix", lambda message, _: message),
    "overheard": (PrefixDirectory, "parts_of", lambda _, message: [(message, "")]),
    "guest": (MqttAccess, "reload", lambda _: None),
    "firmware": (SessionLedger, "share_retained", lambda self, value: SharedMessage(value, value.memory, self.round)),
}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", PLANTED)
def test_the_oracle_finds_a_planted_fault(tmp_path, monkeypatch, kind):
    monkeypatch.setattr(*PLANTED[kind])
    assert any(found == kind for seed in range(20) for found, _ in faults_of(seed, tmp_path))
