"""A group of fixed members with journals: who is killed is started again, and goes on."""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from causalcast.protocols.locamu.shape import parent
from chaos.faults import Fault, plan
from chaos.members import Member, Report, Setting, rows, suffer, workload
from harness.network import Network
from harness.ports import free_port
from harness.processes import RunError

POLL_SECONDS: Final = 0.5
OPEN_SECONDS: Final = 60.0
CUBES: Final = ("causal-aggregation", "vcube-tree-tcb", "vcube-ps", "vcube-tree")
TREE: Final = ("r", "r.a", "r.a.a", "r.a.a.a", "r.b", "r.a.b", "r.b.a")


async def run_fixed(setting: Setting, count: int, durability: str) -> Report:
    """Everything but the audit, with founding members of the default stack."""
    return await _run(setting, [f"m{number}" for number in range(count)], durability, "tcb-dynamic")


async def run_tree(setting: Setting, count: int, durability: str) -> Report:
    """Everything but the audit, with nodes of `locamu`. Halfway, an inner node loses its disk."""
    return await _run(setting, TREE[:count], durability, "locamu")


async def run_cube(setting: Setting, count: int, durability: str) -> Report:
    """Everything but the audit, with members of the VCube stack that the seed picks."""
    stack = CUBES[setting.seed % len(CUBES)]
    setting.say(f"  the stack is {stack}")
    return await _run(setting, [f"m{number}" for number in range(count)], durability, stack)


async def _run(setting: Setting, names: Sequence[str], durability: str, stack: str) -> Report:
    tree = stack == "locamu"
    acts = 2 if tree else 1
    plans = [list(plan(names, setting.seconds / acts, setting.seed + act, pause=setting.pause)) for act in range(acts)]
    ports = {name: free_port() for name in names}
    async with Network() as network:
        for name, port in ports.items():
            await network.add(name, port)
        members = [
            Member(name, ports[name], setting.folder, _options(name, network, setting.folder, durability, stack))
            for name in names
        ]
        by_name = {member.name: member for member in members}
        try:
            for member in members:
                await member.start()
                if tree:
                    await _opened([member])
                    await member.subscribe("all")
            await _opened(members)
            if stack == "vcube-ps":
                await asyncio.gather(*(member.subscribe("all") for member in members))
            await suffer(
                workload(lambda: members, setting.rate, setting.seed), [_play(plans, by_name, network)], setting
            )
            await asyncio.gather(*(member.scrape() for member in members))
            if tree:
                await _last_words(members, setting.heal_seconds)
            else:
                await _complete(members, setting.folder / "trace", setting.heal_seconds, stable="tcb" in stack)
            for member in members:
                await member.end()
        finally:
            for member in members:
                member.destroy()
    faults = Counter[str](fault.kind for each in plans for fault in each) + Counter({"disk": acts - 1})
    return Report(faults, len(names), sum(member.runs for member in members))


def _options(name: str, network: Network, folder: Path, durability: str, stack: str) -> tuple[str, ...]:
    journal = ("--journal", str(folder / f"{name}.journal"), "--durability", durability)
    if stack == "locamu":
        join = ("--join", f"127.0.0.1:{network.ports[parent(name)]}") if parent(name) else ()
        return ("--stack", "locamu", "--advertise", f"127.0.0.1:{network.ports[name]}", *join, *journal)
    peers = ",".join(f"{peer}=127.0.0.1:{port}" for peer, port in network.ports.items() if peer != name)
    return ("--stack", stack, "--peers", peers, *journal)


async def _opened(members: Sequence[Member]) -> None:
    """Wait until all are there: faults are for members that work."""
    deadline = time.monotonic() + OPEN_SECONDS
    while not all(member.opened for member in members):
        if time.monotonic() > deadline:
            raise RunError(f"not all members have opened within {OPEN_SECONDS:.0f} s")
        for member in members:
            member.check()
        await asyncio.sleep(POLL_SECONDS)


async def _play(plans: Sequence[Sequence[Fault]], members: dict[str, Member], network: Network) -> None:
    for act, faults in enumerate(plans):
        if act:
            await asyncio.gather(*(member.scrape() for member in members.values()))
            await members[TREE[1]].lose_disk()
            await members[TREE[1]].subscribe("all")
        await asyncio.gather(*(_strike(fault, members, network) for fault in faults))


async def _last_words(members: Sequence[Member], seconds: float) -> None:
    """Wait until all have a last line of each, and so all before it; raises `RunError` after so many seconds."""
    deadline, lines = time.monotonic() + seconds, {member: member.say(marked=True) for member in members}
    while deaf := [each.name for each in members if not each.marks >= {*lines.values()} - {lines[each]}]:
        if time.monotonic() > deadline:
            raise RunError(f"the last lines did not reach {', '.join(deaf)}")
        await asyncio.sleep(POLL_SECONDS)


async def _strike(fault: Fault, members: dict[str, Member], network: Network) -> None:
    await asyncio.sleep(fault.begins)
    if fault.kind in ("kill", "deploy"):
        await members[fault.members[0]].restart(fault.lasts, gently=fault.kind == "deploy")
    elif fault.kind == "scrape":
        await members[fault.members[0]].scrape()
    elif fault.kind == "stop":
        await members[fault.members[0]].stop(fault.lasts)
    elif fault.kind == "reset":
        network.reset(frozenset(fault.members))
    else:
        await network.partition(fault.members, members, fault.lasts)


async def _complete(members: Sequence[Member], traces: Path, seconds: float, *, stable: bool) -> None:
    """Wait until every message is delivered and stable everywhere, for so long: the audit tells if it is."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for member in members:
            member.check()
        found = [rows(traces / f"{member.name}.jsonl") for member in members]
        sent = sum(each["broadcast"] for each in found)
        if all(
            each["broadcast"] + each["deliver"] == sent and (not stable or each["stable"] == sent) for each in found
        ):
            return
        await asyncio.sleep(POLL_SECONDS)
