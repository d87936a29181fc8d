"""Processes of `causalcast node` on the machines of a network, set up as the manual advises."""

import asyncio
import contextlib
import itertools
import json
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Final

from chaos.networks.machines import PORT, Machine, Network
from chaos.networks.order import Line
from harness.processes import Child, RunError

STACKS: Final = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu")
OVERLAYS: Final = ("pc", "cptcast")
START_S: Final = 120
"""How long a process may take to start and join, on a machine that is busy with other trials."""
TOPIC: Final = "t"
_TREE: Final = ("hq", "hq.a", "hq.b", "hq.a.x")
_serial_numbers: Final = itertools.count()


async def until(condition: Callable[[], object], seconds: float, what: str) -> float:
    """Return the seconds after which `condition` held. Raises `RunError` with `what` if it does not in time."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > seconds:
            raise RunError(f"not within {seconds:g} s: {what}")
        await asyncio.sleep(0.1)
    return time.monotonic() - began


class Node:
    """One member over all its runs."""

    process: Child
    _reading: asyncio.Task[None]

    def __init__(self, name: str, stack: str, machine: Machine, domain: str) -> None:
        self.name = name
        self.machine = machine
        self.host = f"{name.replace('.', '-')}.{domain}"
        self.options: dict[str, str] = {"--stack": stack, "--listen": f"0.0.0.0:{PORT}", "--secret-file": "secret"}
        if stack not in OVERLAYS:
            self.options["--journal"] = f"{self.host}.journal"
        self.environment: Mapping[str, str] | None = None
        """That of another release, see `harness.releases`."""
        self.lives: list[list[Line]] = []
        self.has: set[str] = set()
        """The payloads that it has printed."""
        self.subscribed: set[str] = set()
        self.evictions: list[str] = []
        """The members of whose eviction it has told."""
        self.silent: set[str] = set()
        """The names of the members that it has ever reported as silent."""
        self._has_topics = stack in ("vcube-ps", "locamu")

    @property
    def is_ready(self) -> bool:
        """Whether it runs, and gets what is sent from now on."""
        return self.process.is_alive and (TOPIC in self.subscribed or not self._has_topics)

    async def start(self) -> None:
        """Start a process on `machine`."""
        is_new = not self.lives or "--journal" not in self.options
        if self.lives:
            await self._reading
        if is_new:
            self.lives.append([])
        line = [sys.executable, "-m", "causalcast", "node", self.name, *itertools.chain(*self.options.items())]
        self.process = self.machine.child(self.host, line)
        self.process.environment = self.environment
        await self.process.start()
        self._reading = asyncio.create_task(self._read(self.process, self.lives[-1]))
        if self._has_topics and TOPIC not in self.subscribed:
            self.process.tell(f"sub {TOPIC}")

    async def stop(self, seconds: float = 30) -> None:
        """End the process by SIGTERM. Raises `RunError` if that takes longer."""
        self.process.send_signal(signal.SIGTERM)
        await self.process.wait(seconds)

    def send(self, topic: str = TOPIC) -> str:
        """Have the node send a new message, and return its payload."""
        payload = f"{self.host}#{next(_serial_numbers)}"
        self.process.tell(f"pub {topic} {payload}" if self._has_topics else payload)
        return payload

    async def _read(self, process: Child, life: list[Line]) -> None:
        while (line := await process.output.readline()).endswith(b"\n"):
            event = json.loads(line)
            if event["event"] in ("broadcast", "delivered"):
                life.append(Line(event["payload"], event["event"] == "broadcast", bool(event.get("again"))))
                self.has.add(event["payload"])
            elif event["event"] == "subscribed":
                self.subscribed.add(event["topic"])
            self.evictions += event.get("evicted") or ()
            self.silent.update(each.partition("+")[0] for each in event.get("silent") or ())


class Deployment:
    """The nodes of one group. Each has a DNS name, which it advertises."""

    def __init__(self, network: Network, stack: str, domain: str = "test") -> None:
        self.network = network
        self.stack = stack
        self.nodes: list[Node] = []
        self._domain = domain

    def place(self, machines: Sequence[Machine], port: int = PORT) -> list[Node]:
        """Configure a node for each of up to four machines, at which the others reach `port`."""
        prefix = self._domain.partition(".")[0] if self.stack in OVERLAYS else "m"
        names = _TREE if self.stack == "locamu" else [f"{prefix}{number}" for number in range(len(machines))]
        self.nodes = [Node(names[at], self.stack, machine, self._domain) for at, machine in enumerate(machines)]
        addresses = {node.name: f"{node.host}:{port}" for node in self.nodes}
        for node in self.nodes:
            if self.stack == "vcube-ps":
                node.options["--peers"] = ",".join(f"{name}={addresses[name]}" for name in names if name != node.name)
                continue
            node.options["--advertise"] = addresses[node.name]
            if self.stack != "locamu":
                node.options["--join"] = ",".join([*addresses.values()][: min(2, len(machines) - 1)])
            elif parent := node.name.rpartition(".")[0]:
                node.options["--join"] = addresses[parent]
        self.publish()
        return self.nodes

    async def place_on_new_machines(self, count: int = 4) -> list[Node]:
        """Do what `place` does, with ordinary machines."""
        return self.place([await self.network.machine() for _ in range(count)])

    def publish(self) -> None:
        """Bring DNS up to date. The name `all` stands for all machines."""
        self.network.publish(f"all.{self._domain}", *(node.machine for node in self.nodes))
        for node in self.nodes:
            self.network.publish(node.host, node.machine)

    async def start(self) -> None:
        """Start all nodes at once, and wait until they are one group."""
        for node in self.nodes:
            await node.start()
        await self.settle(START_S)

    async def settle(self, seconds: float, nodes: Sequence[Node] = ()) -> float:
        """Return the seconds until a round of messages has reached all `nodes`, by default the whole group.

        A process that has given up its join is started again, as a supervisor would. Raises `RunError`.
        """
        nodes = nodes or self.nodes
        began = time.monotonic()
        rounds: list[set[str]] = []
        while not any(all(payloads <= node.has for node in nodes) for payloads in rounds):
            if time.monotonic() - began > seconds:
                words = "; ".join(node.process.last_word[-200:] for node in nodes)
                raise RunError(f"the members were not one group within {seconds:g} s: {words}")
            for node in nodes:
                if not node.process.is_alive:
                    await node.start()
            if all(node.is_ready for node in nodes):
                rounds.append({node.send() for node in nodes})
            await asyncio.sleep(1)
        return time.monotonic() - began

    async def reaches_all(self, sender: Node, seconds: float, nodes: Sequence[Node] = ()) -> float:
        """Return the seconds that one message takes to all `nodes`, by default the whole group. Raises `RunError`."""
        payload = sender.send()
        receivers = nodes or self.nodes
        return await until(lambda: all(payload in node.has for node in receivers), seconds, f"all have {payload}")

    @contextlib.asynccontextmanager
    async def under_load(self) -> AsyncIterator[None]:
        """Let each node send a message a second. Afterwards, each node with a journal must have all of them."""
        before = self._sent()

        async def send() -> None:
            while True:
                for node in self.nodes:
                    if node.is_ready:
                        node.send()
                await asyncio.sleep(1)

        sending = asyncio.create_task(send())
        try:
            yield
        finally:
            sending.cancel()
        await self.settle(START_S)
        sent = self._sent() - before
        lasting = [node for node in self.nodes if "--journal" in node.options]
        await until(lambda: all(sent <= node.has for node in lasting), 30, "each journal has all messages")

    def _sent(self) -> set[str]:
        return {line.payload for node in self.nodes for life in node.lives for line in life if line.is_own}
