"""Real nodes are killed and their links cut, while paho's clients talk. The audit judges what the clients have seen."""

import asyncio
import contextlib
import urllib.request

import pytest

from causalcast.audit import run_audit
from causalcast.trace import JsonLinesWriter, TraceEvent
from harness.mqtt import PahoClient, mqtt_node
from harness.ports import HOST, free_port
from harness.proxy import Proxy
from tests.clock import until
from tests.waiting import PATIENCE_S

NAMES = ("hq", "hq.hub", "hq.hub.1", "hq.hub.2", "hq.hub.3")


class Talker:
    """A client that logs what it publishes, and the first copy of what it receives: QoS 1 allows more."""

    def __init__(self, name, node, on_news=lambda: None):
        self.name = name
        self.rows = []
        self.seen = set()
        self.sent = 0
        self.on_news = on_news
        self.client = PahoClient(name, node.port, "talk/+", self.receive)

    def say(self):
        self.sent += 1
        self.rows.append(TraceEvent(self.name, len(self.rows) + 1, "broadcast", self.name, self.sent))
        self.client.publish(f"talk/{self.name}", b"%d" % self.sent)

    def receive(self, message):
        dot = (message.topic.removeprefix("talk/"), int(message.payload))
        if dot[0] != self.name and dot not in self.seen:
            self.seen.add(dot)
            self.rows.append(TraceEvent(self.name, len(self.rows) + 1, "deliver", *dot))
            self.on_news()


async def start_tree(exits, folder, metrics):
    nodes = {}
    proxies = {}
    addresses = {}
    for name in NAMES:
        listen = f"{HOST}:{free_port()}"
        proxies[name] = Proxy(listen)
        addresses[name] = await proxies[name].start()
        exits.push_async_callback(proxies[name].stop)
        options = ["--metrics", metrics] if name == "hq" else ["--join", addresses[name.rpartition(".")[0]]]
        node = mqtt_node(name, folder, listen, "--advertise", addresses[name], *options)
        nodes[name] = await exits.enter_async_context(node)
    return nodes, proxies


async def talk(folder):
    async def ask(count):
        for _ in range(count):
            ann.say()
            await asyncio.sleep(0.005)

    async def all_has_come():
        await until(lambda: len(cat.seen) == 2 * ann.sent and len(ann.seen) == ann.sent, PATIENCE_S)

    metrics = f"{HOST}:{free_port()}"
    async with contextlib.AsyncExitStack() as exits:
        nodes, proxies = await start_tree(exits, folder, metrics)
        ann = Talker("ann", nodes["hq.hub.1"])
        bob = Talker("bob", nodes["hq.hub.2"], lambda: bob.say())  # noqa: PLW0108 - `bob` is not bound yet
        cat = Talker("cat", nodes["hq.hub.3"])
        for each in (ann, bob, cat):
            exits.callback(asyncio.create_task(each.client.run()).cancel)
        await until(lambda: all(each.client.is_subscribed for each in (ann, bob, cat)), PATIENCE_S)
        for name in NAMES[2:]:
            await ask(30)
            await nodes[name].kill()
            await asyncio.gather(ask(30), nodes[name].start())
        for proxy in proxies.values():
            proxy.open.clear()
            proxy.cut()
        await ask(30)
        await until(lambda: not ann.client.unacknowledged, PATIENCE_S)  # the site works by itself
        for proxy in proxies.values():
            proxy.open.set()
        await all_has_come()
        await ask(30)
        await nodes["hq.hub"].kill()
        await ask(30)
        await all_has_come()
        assert [each.client.sessions_begun for each in (ann, bob, cat)] == [1, 1, 1]
        with await asyncio.to_thread(urllib.request.urlopen, f"http://{metrics}/metrics") as page:
            assert b"causalcast_mqtt_sessions_ended_total 0" in page.read()
        await nodes["hq.hub.3"].terminate()
    return [row for each in (ann, bob, cat) for row in each.rows]


@pytest.mark.long
@pytest.mark.timeout(300)
def test_nothing_is_lost_or_reordered_by_kills_cuts_and_a_dead_hub(tmp_path):
    def verdict(name, rows):
        writer = JsonLinesWriter(tmp_path / name)
        for row in rows:
            writer.write(row)
        writer.close()
        return run_audit(tmp_path / name, engine="local").verdict

    rows = asyncio.run(talk(tmp_path))
    assert verdict("clients.jsonl", rows) == "pass"
    # The same logs with each answer ahead of its question must fail.
    of_cat = sorted((row for row in rows if row.process == "cat"), key=lambda row: (row.counter, row.origin == "ann"))
    swapped = [TraceEvent("cat", seq, "deliver", row.origin, row.counter) for seq, row in enumerate(of_cat, 1)]
    assert verdict("planted.jsonl", [row for row in rows if row.process != "cat"] + swapped) == "fail"
