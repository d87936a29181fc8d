"""`causalcast node --mqtt` beside Mosquitto, with paho's clients and QoS 1. It needs Linux and Debian's mosquitto.

*Bursts.* One publisher sends 100 bytes at a time through one broker, the hub, to two subscribers, while 1,000 idle
clients are connected. Each client that works is a process. The figures are the CPU time of a delivery in the broker,
and in all four processes, as medians of several rounds. Our node syncs its journal before it acknowledges. Mosquitto
has `persistence true`, which saves every 30 minutes, and `max_queued_messages 100000`.

*A killed hub.* A client at one site publishes to a client at another, and halfway the hub between them gets SIGKILL.
It is started again two seconds later. Mosquitto's sites are bridges with `topic # both 1` and `restart_timeout 1`, and
all else is as above. Our tree has `--f 0`, so nothing can bypass the hub.

*A fleet.* Memory and logins with up to 10,000 devices, see `mqtt_fleet`. The result is a table of its own.

*A quiet home.* The bytes that a site sends to its disk, see `mqtt_disk`. That is a third table.

*Homes with prefixes.* What a home and the hub pay for other homes, see `mqtt_homes`. That is a fourth table.

Run with `python -m benchmarks.bench_mqtt`.
"""

import argparse
import asyncio
import contextlib
import itertools
import resource
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Final

from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

from benchmarks.mqtt_disk import measure_disk
from benchmarks.mqtt_fleet import DEVICES, cpu_us, measure_fleet
from benchmarks.mqtt_homes import measure_homes
from benchmarks.report import Case, write
from harness.mqtt import MOSQUITTO, BrokerChild, PahoClient, mosquitto, mqtt_node
from harness.mqtt_packets import connect, subscribe
from harness.ports import HOST, free_port
from harness.processes import ROOT, Child

IDLE_CLIENTS: Final = 1_000
LONG_QUEUE: Final = "max_queued_messages 100000"
PUBLICATIONS: Final = 2_000
"""How many are published around the kill."""


def client(role: str, port: int, messages: int) -> None:
    """Be the publisher of a burst for each line of input, or a subscriber that prints a line after each burst."""
    counter = itertools.count(1)
    paho = Client(CallbackAPIVersion.VERSION2)
    paho.on_message = lambda *_: None if next(counter) % messages else print("has all", flush=True)
    paho.on_subscribe = lambda *_: print("ready", flush=True)
    paho.connect(HOST, port)
    paho.subscribe("burst" if role == "subscriber" else "nothing", 1)
    paho.loop_start()
    for _ in sys.stdin:
        for _ in range(messages):
            paho.publish("burst", bytes(100), 1)


async def bursts(brokers: dict[str, BrokerChild], folder: Path, messages: int, rounds: int) -> dict[str, list[float]]:
    """Return for each broker the microseconds of a delivery in all processes, and in the broker. They take turns."""
    async with contextlib.AsyncExitStack() as exits:
        clients: dict[str, list[Child]] = {}
        for name, broker in brokers.items():
            await exits.enter_async_context(broker)
            for number in range(IDLE_CLIENTS):
                reader, writer = await asyncio.open_connection(HOST, broker.port)
                exits.callback(writer.close)
                writer.write(connect(f"idle{number}", clean=True) + subscribe(b"idle/%d/#" % number))
                await reader.readexactly(9)
            clients[name] = []
            for role in ("publisher", "subscriber", "subscriber"):
                line = [
                    sys.executable,
                    "-m",
                    "benchmarks.bench_mqtt",
                    "--client",
                    role,
                    str(broker.port),
                    str(messages),
                ]
                clients[name].append(await exits.enter_async_context(Child(role, line, folder, ROOT)))
                await clients[name][-1].read_line()
        found: dict[str, list[list[float]]] = {name: [] for name in brokers}
        for _, name in itertools.product(range(rounds), brokers):
            processes = [brokers[name], *clients[name]]
            before = [cpu_us(each) for each in processes]
            clients[name][0].tell("go")
            for subscriber in clients[name][1:]:
                await subscriber.read_line()
            await asyncio.sleep(1.5)  # for the save that follows
            used = [(cpu_us(each) - then) / (2 * messages) for each, then in zip(processes, before, strict=True)]
            found[name].append([sum(used), used[0]])
    return {name: [*map(median, zip(*each, strict=True))] for name, each in found.items()}


async def lost_at_a_kill(hub: BrokerChild, first: BrokerChild, second: BrokerChild) -> int:
    """Return how many acknowledged publications have not arrived by the time at which a later one has."""
    got: set[bytes] = set()

    async def until_through(probe: bytes) -> None:
        async with asyncio.timeout(120):
            while probe not in got:
                publisher.publish("t", probe)
                await asyncio.sleep(0.5)

    async with hub, first, second:
        publisher = PahoClient("publisher", first.port, "nothing", print)
        subscriber = PahoClient("subscriber", second.port, "t", lambda message: got.add(bytes(message.payload)))
        tasks = [asyncio.create_task(each.run()) for each in (publisher, subscriber)]
        await until_through(b"first")
        for number in range(PUBLICATIONS):
            publisher.publish("t", b"%d" % number)
            if number == PUBLICATIONS // 2 + 99:
                while b"%d" % (PUBLICATIONS // 2) not in got:
                    await asyncio.sleep(0)
                await hub.kill()
                await asyncio.sleep(2)
                await hub.start()
            if number % 100 == 99:
                await asyncio.sleep(0.3)
        await until_through(b"last")
        for task in tasks:
            task.cancel()
    return sum(b"%d" % number not in got for number in range(PUBLICATIONS))


async def measure(folder: Path, messages: int, rounds: int) -> list[Case]:
    """Run both parts for both brokers."""
    addresses = [f"{HOST}:{free_port()}" for _ in range(4)]
    brokers = {"Mosquitto": mosquitto("one", folder, LONG_QUEUE), "causalcast": mqtt_node("one", folder, addresses[0])}
    costs = await bursts(brokers, folder, messages, rounds)
    hub = mosquitto("hub", folder, LONG_QUEUE)
    bridge = (f"address {HOST}:{hub.port}", "topic # both 1", "restart_timeout 1")
    bridges = [mosquitto(name, folder, LONG_QUEUE, f"connection {name}", *bridge) for name in ("a", "b")]
    root = mqtt_node("hq", folder, addresses[3], "--f", "0")
    sites = [mqtt_node(f"hq.{each}", folder, addresses[each], "--f", "0", "--join", addresses[3]) for each in (1, 2)]
    trees = {"Mosquitto": [hub, *bridges], "causalcast": [root, *sites]}
    cases = []
    for name, (total, own) in costs.items():
        figures = {
            "broker_us": own,
            "broker_over_mosquitto": own / costs["Mosquitto"][1],
            "with_clients_us": total,
            "ratio_to_mosquitto": total / costs["Mosquitto"][0],
        }
        cases.append(Case(name, figures | {"lost_at_a_kill": await lost_at_a_kill(*trees[name])}))
    return cases


def main() -> None:
    """Parse the command line, measure and report."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--messages", type=int, default=20_000, help="in one burst")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", choices=("messages", "fleet", "disk", "homes"), help="run one of the four tables")
    parser.add_argument("--client", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if MOSQUITTO is None:
        print("bench mqtt is skipped: install Debian's mosquitto")
        return
    if options.client:
        client(options.client[0], *map(int, options.client[1:]))
        return
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 2 * DEVICES), hard))
    with tempfile.TemporaryDirectory() as folder:
        if options.only in (None, "messages"):
            write("mqtt", asyncio.run(measure(Path(folder), options.messages, options.rounds)))
        if options.only in (None, "fleet"):
            write("mqtt_fleet", asyncio.run(measure_fleet(Path(folder))))
        if options.only in (None, "disk"):
            write("mqtt_disk", asyncio.run(measure_disk(Path(folder))))
        if options.only in (None, "homes"):
            write("mqtt_homes", asyncio.run(measure_homes(Path(folder))))


if __name__ == "__main__":
    main()
