"""The delivery bench: what TCB's journal and options add to the CPU time of a delivery, beside NATS in the same run.

Every member is an operating-system process on loopback. Each broadcasts messages of 64 bytes as fast as its host lets
it, and takes everything that comes. `delivery_peers` has what a group is compared with; the CPU time of NATS includes
its server. CPU time counts from when all are connected until every member has delivered everything and, with
causalcast, has seen every message become stable; waiting for the disk is no CPU time and not in it. Members of `tcb`
are fixed, those of `tcb-dynamic` have all joined before; both without and with a journal. Two more kinds keep the
application's effects: one says `done` after each event, one writes a row of `state` for each message, among 1,000 keys.
The last column compares a kind with plain `tcb-dynamic`. The tables:

* `delivery`: members that send in bursts.
* `delivery_one_a_turn`: members that give way to the event loop after each message. The writes of a group coalesce for
  up to `COALESCE_S`, and more messages follow those of others.
* `delivery_beside_a_stopped_member`: four members, and four of five, the fifth of which is stopped before they begin.
  It has CPU time and rate until each has delivered all of the others. Nothing becomes stable meanwhile, and what four
  alone spend on that they do not; when the fifth goes on, it must get everything.

Run with `python -m benchmarks.bench_delivery`.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import signal
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from operator import truediv
from statistics import median
from typing import TYPE_CHECKING, NamedTuple, cast

import causalcast
from benchmarks.delivery_peers import PAYLOAD, Load, await_start, nats_server, run_nats
from benchmarks.report import Case, write
from causalcast import Delivered, Stable

if TYPE_CHECKING:
    from causalcast import Group
    from causalcast.runtime.journal.journal import Durability

NATS = "nats"
DYNAMIC = "tcb-dynamic"
DYNAMIC_JOURNAL = "tcb-dynamic, journal"
DONE = "tcb-dynamic, journal, done"
STATE = "tcb-dynamic, journal, state"
KEYS = [f"key {number}" for number in range(1_000)]
KINDS = {
    NATS: "nats-py with its server",
    "none": "tcb",
    DYNAMIC: DYNAMIC,
    "interval": "tcb, journal, interval",
    DYNAMIC_JOURNAL: "tcb-dynamic, journal, interval",
    DONE: "tcb-dynamic, journal, interval, done events",
    STATE: "tcb-dynamic, journal, interval, state",
    "every-message": "tcb, journal, every-message",
}
"""What is measured, and what it is called: NATS, `tcb` by durability, `tcb-dynamic` without and with one."""
TABLES = ("bursts", "one-a-turn", "stopped")
PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload(["benchmarks.delivery_peers", "benchmarks.report", "causalcast.runtime.api.opening"])


class Spent(NamedTuple):
    """What one run took."""

    cpu_us_per_delivery: float
    deliveries_per_second: float


class Replica:
    """The application that keeps its state in the group."""

    state: causalcast.State

    def __init__(self, messages: int) -> None:
        self.unstable = messages
        self.complete = asyncio.Event()

    def apply(self, message: causalcast.Message) -> None:
        self.state[KEYS[message.tag.counter % len(KEYS)]] = message.payload

    def observe(self, event: causalcast.Event) -> None:
        if type(event) is Stable:
            self.unstable -= 1
            if not self.unstable:
                self.complete.set()


def member_of(index: int, size: int, known: list[int], kind: str, folder: str, replica: Replica) -> Group:
    """The member `index`, before it is entered; those that are larger listen at the ports `known`."""
    names = [f"m{number}" for number in range(size)]
    if kind.startswith(DYNAMIC):
        return causalcast.open(
            names[index],
            listen="127.0.0.1:0",
            stack=DYNAMIC,
            join=[f"127.0.0.1:{port}" for port in known[-1:]],
            journal=f"{folder}/journal" if kind != DYNAMIC else None,
            durability="interval",
            redeliver=kind == DONE,
            apply=replica.apply if kind == STATE else None,
            observe=replica.observe if kind == STATE else None,
        )
    ports = [1] * (size - len(known)) + known
    peers = {name: f"127.0.0.1:{port}" for name, port in zip(names, ports, strict=True) if name != names[index]}
    return causalcast.open(
        names[index],
        listen="127.0.0.1:0",
        peers=peers,
        stack="tcb",
        journal=f"{folder}/journal",
        durability=cast("Durability", kind),
    )


async def take_all(group: Group, load: Load, expected: int, *, done: bool) -> None:
    """Take events until everything that counts has come.

    It asks for exact types, since what this loop costs is no cost of the group.
    """
    delivered = stable = 0
    expected_stable = load.speakers * load.messages if load.until_stable else 0
    async for event in group:
        kind = type(event)
        if kind is Delivered:
            delivered += 1
        elif kind is Stable:
            stable += 1
        if done:
            group.done()
        if delivered == expected and stable >= expected_stable:
            return


async def run_causalcast(index: int, load: Load, control: Connection, kind: str) -> None:
    # The largest name is dialled by all and dials nobody: members open from the last to the first.
    known = await asyncio.to_thread(control.recv)
    speaks = index > 0 or not load.stopped
    async with AsyncExitStack() as exits:
        folder = exits.enter_context(tempfile.TemporaryDirectory())
        replica = Replica(load.speakers * load.messages)
        group = await exits.enter_async_context(member_of(index, load.members, known, kind, folder, replica))
        if kind == STATE:
            replica.state = group.state
        control.send(int(group.address.rpartition(":")[2]))
        while len(group.members) < load.members or not all(link.connected for link in group.links()):
            await asyncio.sleep(0.1)
        report = await await_start(control)

        async def broadcast() -> None:
            for _ in range(load.messages if speaks else 0):
                await group.broadcast(PAYLOAD)
                if load.one_a_turn:
                    await asyncio.sleep(0)

        sending = asyncio.create_task(broadcast())
        if kind == STATE:
            await replica.complete.wait()
        else:
            await take_all(group, load, (load.speakers - speaks) * load.messages, done=kind == DONE)
        report()
        await sending
        await asyncio.to_thread(control.recv)


def member(kind: str, index: int, load: Load, control: Connection) -> None:
    if kind == NATS:
        asyncio.run(run_nats(load, control))
    else:
        asyncio.run(run_causalcast(index, load, control, kind))


def introduce(controls: Sequence[Connection]) -> None:
    """Tell the members of a group where the others listen."""
    known: list[int] = []
    for control in reversed(controls):
        control.send(known)
        known = [control.recv(), *known]


def measure(kind: str, load: Load) -> Spent:
    """One run, over all processes that broadcast, and the server of NATS."""
    controls: list[Connection] = []
    processes: list[BaseProcess] = []
    with ExitStack() as exits:
        server = exits.enter_context(nats_server()) if kind == NATS else None
        for index in range(load.members):
            mine, theirs = PROCESSES.Pipe()
            process = PROCESSES.Process(target=member, args=(kind, index, load, theirs))
            process.start()
            exits.callback(process.kill)
            # Otherwise a member that fails would be waited for without end.
            theirs.close()
            controls.append(mine)
            processes.append(process)
        if server is None:
            introduce(controls)
        else:
            for control in controls:
                control.send(server.url)
        for control in controls:
            control.recv()
        if load.stopped:
            os.kill(processes[0].pid or 0, signal.SIGSTOP)
        server_before = server.cpu_s() if server else 0.0
        for control in controls:
            control.send("go")
        answers = [control.recv() for control in controls[load.stopped :]]
        cpu_s = sum(cpu for cpu, _ in answers) + (server.cpu_s() - server_before if server else 0.0)
        if load.stopped:
            os.kill(processes[0].pid or 0, signal.SIGCONT)
            controls[0].recv()
        for control in controls:
            control.send("end")
        for each in processes:
            each.join()
    deliveries = load.speakers * (load.speakers - 1) * load.messages
    return Spent(cpu_s / deliveries * 1e6, deliveries / max(wall for _, wall in answers))


def costs(load: Load, rounds: int, kinds: Sequence[str] = tuple(KINDS)) -> list[Case]:
    """CPU time of each kind, in turn: medians, also of the ratios to the peers of the same round."""
    spent: dict[str, list[float]] = {kind: [] for kind in kinds}
    for _ in range(rounds):
        for kind, values in spent.items():
            values.append(measure(kind, load).cpu_us_per_delivery)
    total = load.members * load.messages
    cases = []
    for kind, values in spent.items():
        figures = {"members": load.members, "messages": total, "us_per_delivery": median(values)}
        compared = {"ratio_to_nats": NATS, "ratio_to_plain": DYNAMIC}
        for column, other in compared.items():
            if other in spent:
                figures[column] = median(map(truediv, values, spent[other]))
        cases.append(Case(f"{load.members} members, {total:,} messages: {KINDS[kind]}", figures))
    return cases


def beside_a_stopped_member(kind: str, messages: int, rounds: int) -> Case:
    """Four members, and four of five with the fifth stopped, in turn: medians, also of the ratios of each round."""
    loads = {
        "four": Load(4, messages, until_stable=False),
        "four_of_five": Load(5, messages, stopped=True, until_stable=False),
    }
    spent: dict[str, list[Spent]] = {name: [] for name in loads}
    for _ in range(rounds):
        for name, load in loads.items():
            spent[name].append(measure(kind, load))
    figures: dict[str, float] = {}
    for what in Spent._fields:
        four, four_of_five = ([getattr(run, what) for run in runs] for runs in spent.values())
        figures |= {
            what: median(four_of_five),
            f"{what}_of_four_alone": median(four),
            f"{what}_ratio": median(map(truediv, four_of_five, four)),
        }
    return Case(f"{KINDS[kind]}, {4 * messages:,} messages", figures)


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--rounds",
        type=int,
        default=9,
        help="runs of each kind, in turn; the median counts",
    )
    parser.add_argument("--quick", action="store_true", help="one round, without 100,000 messages")
    parser.add_argument("--tables", nargs="+", choices=TABLES, default=TABLES)
    options = parser.parse_args()
    rounds: int = 1 if options.quick else options.rounds
    if "bursts" in options.tables:
        in_bursts = costs(Load(4, 2_000), rounds)
        in_bursts += costs(Load(8, 2_000), rounds, (NATS, DYNAMIC))
        if not options.quick:
            in_bursts += costs(Load(4, 25_000), rounds, (NATS, DYNAMIC))
        write("delivery", in_bursts)
    if "one-a-turn" in options.tables:
        write("delivery_one_a_turn", costs(Load(4, 2_000, one_a_turn=True), rounds, (NATS, DYNAMIC, DYNAMIC_JOURNAL)))
    if "stopped" in options.tables:
        stopped = [beside_a_stopped_member(kind, 5_000, rounds) for kind in ("none", DYNAMIC)]
        write("delivery_beside_a_stopped_member", stopped)


if __name__ == "__main__":
    main()
