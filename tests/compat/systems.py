"""Scenes in which cubes, trees, MQTT nodes and overlays leave journals behind, closed or killed.

`record` plays a scene's `write` on a release, and stores the files with the result. `test_systems` gives both to the
scene's `check`, on this code. Each journal has a snapshot and inputs after it, and one member lacks a message.
"""

import asyncio
import contextlib
import json
import sys
from pathlib import Path

from causalcast.protocols.releases import release_of
from harness.mqtt import mqtt_node
from harness.mqtt_packets import connect
from harness.ports import HOST, reserved
from harness.processes import Child
from tests.mqtt.nodes import RawClient

NAMES = ("r", "r.a", "r.a.x")
FIRST_PORT = 27_431
"""Journals remember addresses, so each scene has three fixed ports."""
PATIENCE_S = 120


class Members:
    """Three child processes with journals in one folder."""

    def __init__(self, stack, folder, ports, is_killed):
        self.stack = stack
        self.folder = folder
        self.addresses = {name: f"{HOST}:{port}" for name, port in zip(NAMES, ports, strict=True)}
        self.is_killed = is_killed
        self.children = {name: self.child(name, self.addresses.get(name.rpartition(".")[0])) for name in NAMES}

    def script(self, name, file, *arguments):
        return Child(name, [sys.executable, str(Path(__file__).with_name(file)), name, *arguments], self.folder)

    async def ask(self, name, command):
        self.children[name].tell(command)
        return await self.children[name].read_line()

    async def close(self, name):
        await self.children[name].end_input()

    async def end(self, *names):
        await asyncio.gather(*(self.children[name].kill() if self.is_killed else self.close(name) for name in names))


class Subscribers(Members):
    """The members of a cube or a tree. They have read some messages, and not yet the later ones."""

    def child(self, name, parent):
        options = {"stack": self.stack, "listen": self.addresses[name], "journal": str(self.folder / f"{name}.journal")}
        if self.stack == "vcube-ps":
            options["peers"] = {peer: address for peer, address in self.addresses.items() if peer != name}
        elif parent:
            options["join"] = parent
        return self.script(name, "topic_member.py", json.dumps(options))

    async def start_all(self):
        for child in self.children.values():
            await child.start()
            if self.stack != "vcube-ps":
                await child.read_line()
        if self.stack == "vcube-ps":
            await asyncio.gather(*(child.read_line() for child in self.children.values()))

    async def converse(self, word):
        """Let each publish, and return what each reads up to the others' publications."""
        for name in NAMES:
            await self.ask(name, f"publish {word}-{name}")
        texts = {name: " ".join(f"{word}-{other}" for other in NAMES if other != name) for name in NAMES}
        return {name: json.loads(await self.ask(name, f"read {texts[name]}")) for name in NAMES}

    async def write(self):
        await self.start_all()
        for name in NAMES:
            await self.ask(name, "subscribe")
        await asyncio.sleep(1)  # early releases return before every member knows of a subscription
        await self.converse("first")
        await asyncio.gather(*map(self.close, NAMES))
        await self.start_all()
        await self.converse("second")
        unread = []
        for speaker in NAMES:
            unread.append(json.loads(await self.ask(speaker, f"publish unread-{speaker}")))
            for name in NAMES:
                await self.ask(name, f"receive {sum(each['origin'] != name for each in unread)}")
        await self.end(NAMES[2])
        unread.append(json.loads(await self.ask("r", "publish missed")))
        await self.ask("r.a", "receive 3")
        await self.end(*NAMES[:2])
        return {"unread": unread}

    async def check(self, stored):
        await self.start_all()
        for name, messages in (await self.converse("upgraded")).items():
            due = [each for each in stored["unread"] if each["origin"] != name]
            old = [each for each in messages if not each["text"].startswith("upgraded")]
            assert [each["text"] for each in old] == [each["text"] for each in due], name
            ids = [was["id"] or now["id"] for was, now in zip(due, old, strict=True)]
            assert [each["id"] for each in old] == ids, (name, old, ids)
            assert len({each["id"] for each in messages}) == len(messages) == len(due) + 2


class MqttNodes(Members):
    """Each node has a retained message, and the session of an absent client with a queue."""

    def child(self, name, parent):
        return mqtt_node(name, self.folder, self.addresses[name], *(("--join", parent) if parent else ()))

    async def close(self, name):
        await self.children[name].terminate()

    async def start_all(self):
        for child in self.children.values():
            await child.start()

    @contextlib.asynccontextmanager
    async def client(self, name, client_id, *, has_session=False, clean=False):
        client = RawClient(*await asyncio.open_connection(HOST, self.children[name].port))
        with contextlib.closing(client.writer):
            assert await client.ask(connect(client_id, clean=clean)) == (0x20, bytes((has_session, 0)))
            yield client

    async def publish(self, speaker, text, receivers):
        """Publish a retained message, and wait until it has reached these nodes."""
        topic = f"t/{text}".encode()
        async with self.client(speaker, "publisher", clean=True) as client:
            await client.publish(topic, text.encode(), retain=True)
        for name in receivers:
            async with self.client(name, "witness", clean=True) as client:
                await client.subscribe(topic)
                assert await client.payloads(1) == [text.encode()]
        return text

    async def write(self):
        await self.start_all()
        for name in NAMES:
            async with self.client(name, "absent") as client:
                await client.subscribe(b"t/#")
        queued = [await self.publish(name, f"first-{name}", NAMES) for name in NAMES]
        await asyncio.gather(*map(self.close, NAMES))
        await self.start_all()
        queued += [await self.publish(name, f"second-{name}", NAMES) for name in NAMES]
        await self.end(NAMES[2])
        queued.append(await self.publish("r", "missed", NAMES[:2]))
        await self.end(*NAMES[:2])
        return {"queued": queued}

    async def check(self, stored):
        await self.start_all()
        due = [text.encode() for text in (*stored["queued"], await self.publish("r", "upgraded", NAMES))]
        for name in NAMES:
            async with self.client(name, "absent", has_session=True) as client:
                assert await client.payloads(len(due)) == due
            async with self.client(name, "newcomer", clean=True) as client:
                await client.subscribe(b"t/#")
                assert sorted(await client.payloads(len(due))) == sorted(due)


class Overlay(Members):
    """The members count writes in a state with `merge`, and know more past writers than one message can name."""

    PAST_WRITERS = 1100

    def child(self, name, parent):
        journal = str(self.folder / f"{name}.journal")
        return self.script(name, "overlay_state_member.py", self.stack, self.addresses[name], parent or "", journal)

    async def counts(self, name, command):
        writes, writers = map(int, (await self.ask(name, command)).split())
        return {"writes": writes, "has_past_writers": writers >= self.past_writers}

    @property
    def past_writers(self):
        return self.PAST_WRITERS if self.stack == "cptcast" else 10

    async def write(self):
        for name, child in self.children.items():
            await child.start()
            await self.ask(name, f"plant {self.past_writers}" if name == "r" else "await 0")
        for name in NAMES:
            await self.ask(name, "write")
        for name in NAMES:
            await self.ask(name, "await 3")
        await self.end("r")
        await self.ask("r.a", "write")
        await self.ask("r.a.x", "await 4")
        await self.end(*NAMES[1:])
        return {"writes": {"r": 3, "all": 4}}

    async def check(self, stored):
        alone, merged = stored["writes"]["r"], stored["writes"]["all"]
        await self.children["r"].start()
        assert await self.counts("r", "await 0") == {"writes": alone, "has_past_writers": True}
        for name in NAMES[1:]:
            await self.children[name].start()
            await self.ask(name, f"await {merged}")
        await self.ask("r.a.x", "write")
        for name in NAMES:
            assert await self.counts(name, f"await {merged + 1}") == {"writes": merged + 1, "has_past_writers": True}


SYSTEMS = {
    "cube": (Subscribers, "vcube-ps", "0.1.2"),
    "tree": (Subscribers, "locamu", "0.1.1"),
    "routed": (Subscribers, "locamu(routed=true)", "0.4.0"),
    "mqtt": (MqttNodes, "locamu", "0.5.0"),
    "pc": (Overlay, "pc", "0.6.0"),
    "cptcast": (Overlay, "cptcast", "0.6.0"),
}
"""Each with the first release in which it has a journal. Add new ones at the end, since the order gives the ports."""
SCENES = [f"{system}-{end}" for system in SYSTEMS for end in ("closed", "killed")]


def scenes_of(release):
    return [each for each in SCENES if release_of(SYSTEMS[each.partition("-")[0]][2]) <= release_of(release)]


def play(scene, folder, act, environment=None):
    """Return the result of `act`, which gets the scene's members before their start."""
    system, end = scene.split("-")
    kind, stack, _ = SYSTEMS[system]
    first = FIRST_PORT + len(NAMES) * SCENES.index(scene)
    ports = range(first, first + len(NAMES))

    async def main():
        members = kind(stack, folder, ports, end == "killed")
        async with contextlib.AsyncExitStack() as exits, asyncio.timeout(PATIENCE_S):
            for child in members.children.values():
                child.environment = environment
                exits.push_async_callback(child.kill)
            return await act(members)

    with reserved(ports):
        return asyncio.run(main())
