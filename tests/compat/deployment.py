"""Four nodes of one system as real processes, which a test upgrades one by one."""

import asyncio
import itertools

from causalcast.audit.pipeline import run_audit
from causalcast.protocols.locamu.shape import parent
from harness.node import Node
from harness.ports import free_port
from tests.waiting import PATIENCE_S

NAMES = ("r", "r.g", "r.g.a", "r.g.b")
OVERLAYS = ("pc", "cptcast")
TREES = ("locamu", "locamu(routed=true)")
WITH_TOPICS = ("vcube-ps", *TREES)
PAUSE_S = 0.05


class Deployment:
    """Four nodes, with journals where the stack has them. `printed` has each node's events over all its runs."""

    def __init__(self, stack, folder):
        self.stack = stack
        self.folder = folder
        self.ports = {name: free_port() for name in NAMES}
        self.printed = {name: [] for name in NAMES}
        self.nodes = {
            name: Node(name, port, folder / "trace", self.options(name), self.printed[name].append)
            for name, port in self.ports.items()
        }
        self.running = set(NAMES)
        self.numbers = itertools.count()

    def options(self, name):
        addresses = {each: f"127.0.0.1:{port}" for each, port in self.ports.items()}
        options = ["--stack", self.stack, "--control", str(self.folder / f"{name}.sock")]
        if self.stack not in OVERLAYS:
            options += ["--journal", str(self.folder / f"{name}.journal")]
        if self.stack == "vcube-ps":
            options += ["--peers", ",".join(f"{each}={addresses[each]}" for each in NAMES if each != name)]
        elif self.stack not in TREES:
            options += ["--join", ",".join(addresses.values())]
        elif parent(name):
            options += ["--join", addresses[parent(name)]]
        return options

    def say(self, name):
        line = f"{name} {next(self.numbers)}"
        self.nodes[name].tell(f"pub chat {line}" if self.stack in WITH_TOPICS else line)
        return line

    def payloads(self, name, kinds=("broadcast", "delivered")):
        return [each.payload for each in self.printed[name] if each.event in kinds]

    def is_all_stable(self):
        return all(len(self.payloads(name, ["stable"])) == len(self.payloads(name)) for name in NAMES)

    async def until(self, condition):
        async with asyncio.timeout(PATIENCE_S):
            while not condition():
                for name in self.running:
                    if self.nodes[name].status is not None:
                        raise self.nodes[name].failure()
                await asyncio.sleep(PAUSE_S)

    async def start(self, exits, release):
        for node in self.nodes.values():
            node.environment = release
            await exits.enter_async_context(node)
            if self.stack in TREES:
                await self.until(node.trace_files)
        await self.until(lambda: all(node.trace_files() for node in self.nodes.values()))
        if self.stack in WITH_TOPICS:
            for node in self.nodes.values():
                node.tell("sub chat")
            await self.until(lambda: all(self.payloads(name, ["subscribed"]) for name in NAMES))

    async def keep_sending(self):
        while True:
            for name in self.running:
                self.say(name)
            await asyncio.sleep(PAUSE_S)

    async def hear_each_other(self):
        """Wait until all have a new line of each node, and so all its earlier ones."""
        lines = {self.say(name) for name in NAMES}
        await self.until(lambda: all(lines <= {*self.payloads(name)} for name in NAMES))

    async def restart(self, name, release=None):
        """Stop a node gracefully, and start it with `release`, or else with this checkout."""
        self.running.remove(name)
        await self.nodes[name].terminate()
        self.nodes[name].environment = release
        await self.nodes[name].start()
        self.running.add(name)
        # A member of an overlay is owed only what is sent after its join.
        line = self.say(name)
        await self.until(lambda: all(line in self.payloads(each) for each in NAMES))
        await self.hear_each_other()

    async def finish(self):
        await self.hear_each_other()
        if self.stack == "tcb-dynamic":
            await self.until(self.is_all_stable)
        for node in self.nodes.values():
            await node.terminate()

    def judge(self):
        result = run_audit([self.folder / "trace"], engine="local")
        assert result.verdict == "pass", (result.counts, result.doubts)
        if self.stack not in OVERLAYS:
            sent = sorted(line for name in NAMES for line in self.payloads(name, ["broadcast"]))
            for name in NAMES:
                assert sorted(self.payloads(name)) == sent
