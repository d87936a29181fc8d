"""The trials. Each gets a deployment without nodes, returns what it has measured, and raises `RunError` for harm.

A *case* has one fault that once did harm. A *day* is an ordinary story of a real network.
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

import msgspec

from chaos.networks.machines import PORT, Machine
from chaos.networks.nodes import OVERLAYS, STACKS, START_S, Deployment, Node, until
from chaos.networks.service import PAYLOAD_BYTES, Report
from harness.processes import Child, RunError
from harness.releases import LAST_RELEASE, environment_of

DEAD_PATH_S: Final = 20
"""The 15 s in which a dead path is noticed, and the time to dial again."""
LEAD_MIB: Final = 200
"""How far a sender may be ahead of a slow reader: its resend buffer, the reader's queue, and the kernels' buffers."""
PROBE_BYTES_A_DAY: Final = 4 * 52 * 86_400 // 4
"""Every 4 s, both ends send a probe and an answer of 52 bytes each."""
IDLE_BYTES_A_DAY: Final = 8_000_000
MAPPED_PORT: Final = 17_400


# ------------------------------------------------------------------ cases


async def dns_outage(group: Deployment) -> str:
    """The name server fails while the group is so quiet that a cube has closed its spare connections."""
    first, *_, last = await group.place_on_new_machines()
    await group.start()
    if first.subscribed:
        for node in (first, last):
            node.process.tell("sub pair")
        await until(lambda: "pair" in first.subscribed & last.subscribed, 30, "the subscriptions are confirmed")
    await asyncio.sleep(42)
    group.network.let_name_server("fails")
    payload = first.send("pair")
    seconds = await until(lambda: payload in last.has, 5, "a message arrives without DNS")
    return f"a message took {seconds:.1f} s"


async def dns_restart(group: Deployment) -> str:
    """Two members restart with their journals while the name server fails, and again while it is silent."""
    nodes = await group.place_on_new_machines()
    await group.start()
    seconds = []
    for mode in ("fails", "hangs"):
        group.network.let_name_server(mode)
        for node in nodes[1::2]:
            await node.stop(10)
        seconds.append(await group.settle(35))
    await nodes[1].stop(10)
    await asyncio.sleep(3)  # its peers now look its name up
    await nodes[0].stop(10)
    return f"back after {seconds[0]:.0f} s with SERVFAIL, and {seconds[1]:.0f} s with silence"


async def dns_upgrade(group: Deployment) -> str:
    """All members of the last release end, and return as this release while the name server is silent."""
    first, *others = await group.place_on_new_machines(3)
    for node in group.nodes:
        node.environment = environment_of(LAST_RELEASE)
    await group.start()
    # A kill leaves the addresses among a journal's inputs, and a stop in its snapshot.
    await first.process.kill()
    for node in others:
        await node.stop()
    group.network.let_name_server("hangs")
    for node in group.nodes:
        node.environment = None
    return f"whole after {await group.settle(35):.0f} s"


async def dns_threads(group: Deployment) -> str:
    """A service's peers are down and the name server is silent. Its own `to_thread` must not wait."""
    network = group.network
    peers = {f"hq.{number}": f"peer{number}.test:{PORT}" for number in range(40)}
    nobody = await network.machine()
    for address in peers.values():
        network.publish(address.partition(":")[0], nobody)
    service = await _serve(await network.machine(), "reads", "hq", stack=group.stack, peers=peers)
    await _next_report(service, START_S)
    network.let_name_server("hangs")
    report = await _report_after(service, 15)
    if report.thread_wait_s > 4:
        raise RunError(f"to_thread took {report.thread_wait_s:.1f} s")
    return f"to_thread took {report.thread_wait_s:.2f} s at most"


async def router(group: Deployment) -> str:
    """The router of a listening member restarts: while it is idle, and just before it acknowledges a message."""
    outside, inside = await _with_one_behind_router(group, 2)
    seconds = []
    for is_idle in (True, False):
        await asyncio.sleep(5)
        if not is_idle:
            await group.reaches_all(outside, 5)
        await inside.machine.restart_router()
        seconds.append(await group.reaches_all(outside, DEAD_PATH_S))
    return f"a message took {seconds[0]:.0f} s when idle, and {seconds[1]:.0f} s when busy"


async def idle_bytes(group: Deployment) -> str:
    """Two members are idle for two minutes. A longer keep-alive of one must save bytes on a link that rests."""
    per_day = []
    for domain, period in (("default.test", "4"), ("metered.test", "300")):
        pair = Deployment(group.network, group.stack, domain)
        _, site = await pair.place_on_new_machines(2)
        site.options["--keep-alive"] = period
        await pair.start()
        per_day.append(asyncio.create_task(_bytes_of_an_idle_day(site.machine)))
    default, metered = await asyncio.gather(*per_day)
    summary = f"{default / 1e6:.1f} MB a day, and {metered / 1e6:.1f} MB with --keep-alive 300"
    if group.stack in ("locamu", *OVERLAYS) and not metered + PROBE_BYTES_A_DAY / 2 < default < IDLE_BYTES_A_DAY:
        raise RunError(summary)
    return summary


async def slow_reader(group: Deployment) -> str:
    """One member takes two messages a second, and another sends as fast as it may."""
    services: list[Child] = []
    machines = [await group.network.machine() for _ in range(3)]
    for role, machine in zip(("floods", "reads", "dawdles"), machines, strict=True):
        join = [f"{machines[0].address}:{PORT}"] if services else []
        services.append(await _serve(machine, role, role, stack=group.stack, join=join))
        await _next_report(services[-1], START_S)
    services[0].tell("begin")
    sender, healthy, slow = await asyncio.gather(*(_report_after(service, 40) for service in services))
    lead_mib = (sender.sent - slow.delivered) * PAYLOAD_BYTES >> 20
    summary = f"the sender is {lead_mib} MiB ahead, and waits for {sender.obstacle or 'nothing'}"
    if lead_mib > LEAD_MIB or healthy.delivered <= slow.delivered:
        raise RunError(summary)
    return summary


async def mapped_port(group: Deployment) -> str:
    """Containers have mapped ports and no `advertise`. A warning must say so, and an overlay must outlive a seed."""
    nodes = group.place([await group.network.machine_behind_router(MAPPED_PORT) for _ in range(4)], MAPPED_PORT)
    for node in nodes:
        del node.options["--advertise"]
        await node.start()
    await until(lambda: any("--advertise" in node.process.log.read_text() for node in nodes), START_S, "a warning")
    if group.stack != "pc":
        return "a warning names advertise"
    await group.settle(START_S)
    await asyncio.sleep(15)
    await nodes[0].process.kill()
    return f"a warning names advertise; whole without the first seed after {await group.settle(60, nodes[1:]):.0f} s"


async def reused_address(group: Deployment) -> str:
    """A member of another deployment gets the address of a seed, while DNS lags. Both have the same secret."""
    other = Deployment(group.network, group.stack, "staging.test")
    for each in (group, other):
        await each.place_on_new_machines(3)
    await asyncio.gather(group.start(), other.start())
    seed = group.nodes[1]
    intruder = other.nodes[2]
    for node in (seed, intruder):
        await node.stop()
        await node.machine.lose_power()
    intruder.machine = await group.network.machine(seed.machine.address)
    seed.machine = await group.network.machine()
    other.publish()
    await seed.start()
    await other.settle(START_S)
    await asyncio.sleep(15)
    group.publish()
    await asyncio.gather(group.settle(START_S), other.settle(START_S))
    await asyncio.sleep(5)
    if foreign := [payload for node in group.nodes for payload in node.has if "staging" in payload]:
        raise RunError(f"the deployments have merged: {len(foreign)} deliveries of the other's messages")
    return "the deployments stay apart"


# ------------------------------------------------------------------ days


async def power(group: Deployment) -> str:
    """A machine loses power while the group is idle, and again while it is busy. It returns at a new address."""
    nodes = await group.place_on_new_machines()
    await group.start()
    victim = nodes[1]
    others = [node for node in nodes if node is not victim]

    async def fail_and_return() -> float:
        for node in others:
            node.silent.clear()
        await victim.machine.lose_power()
        noticed_s = await until(lambda: any(victim.name in node.silent for node in others), 25, "somebody notices")
        await group.reaches_all(others[0], 30, others)
        victim.machine = await group.network.machine()
        group.publish()
        await group.settle(START_S)
        return noticed_s

    await asyncio.sleep(25)
    idle_s = await fail_and_return()
    async with group.under_load():
        await asyncio.sleep(3)
        busy_s = await fail_and_return()
    return f"noticed after {idle_s:.0f} s when idle, and {busy_s:.0f} s when busy"


async def nat(group: Deployment) -> str:
    """One member is behind a router that forgets idle connections after 30 s, and restarts twice."""
    first, *_, inside = await _with_one_behind_router(group, 4)
    assert inside.machine.router is not None
    timeout = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established"
    await inside.machine.router.run("tee", timeout, text="30")
    await group.settle(30)
    await asyncio.sleep(45)
    await group.reaches_all(first, 5)
    seconds = []
    for sender in (first, inside):
        await asyncio.sleep(14)
        await inside.machine.restart_router()
        seconds.append(await group.reaches_all(sender, DEAD_PATH_S + 10))
    return f"after a restart, a message took {seconds[0]:.0f} s inward, and {seconds[1]:.0f} s outward"


async def headless(group: Deployment) -> str:
    """One name stands for all pods. In a rollout each gets the address of the one before, and DNS lags by 5 s."""
    nodes = await group.place_on_new_machines()
    for node in nodes if group.stack in ("tcb-dynamic", *OVERLAYS) else ():
        node.options["--join"] = f"all.test:{PORT}"
    await group.start()
    free = ""
    seconds = []
    async with group.under_load():
        for node in reversed(nodes):
            await node.stop()
            await node.machine.lose_power()
            address = free
            free = node.machine.address
            node.machine = await group.network.machine(address)
            await node.start()
            await asyncio.sleep(5)
            group.publish()
            seconds.append(await group.settle(60))
    return f"whole at most {max(seconds):.0f} s after DNS"


async def docker(group: Deployment) -> str:
    """Each member is in a container with a mapped port, and has `advertise`."""
    group.place([await group.network.machine_behind_router(MAPPED_PORT) for _ in range(4)], MAPPED_PORT)
    return await _restart_one_and_lose_the_first(group)


async def sidecar(group: Deployment) -> str:
    """A proxy accepts each member's connections, also while the member is down."""
    for node in await group.place_on_new_machines():
        await node.machine.add_sidecar()
    return await _restart_one_and_lose_the_first(group)


async def upgrade(group: Deployment) -> str:
    """The members of the last release are upgraded one by one, under load."""
    nodes = await group.place_on_new_machines()
    for node in nodes:
        node.environment = environment_of(LAST_RELEASE)
    await group.start()
    seconds = []
    async with group.under_load():
        for node in nodes:
            await asyncio.sleep(4)
            await node.stop()
            node.environment = None
            seconds.append(await group.settle(60))
    return f"whole at most {max(seconds):.0f} s after a stop"


# ------------------------------------------------------------------ shared steps


async def _with_one_behind_router(group: Deployment, count: int) -> list[Node]:
    """Start a group whose last member is behind NAT. Its port is forwarded only on the systems that need that."""
    needs_port = group.stack in ("cptcast", "vcube-ps")
    machines = [await group.network.machine() for _ in range(count - 1)]
    nodes = group.place([*machines, await group.network.machine_behind_router(PORT if needs_port else 0)])
    if not needs_port:
        del nodes[-1].options["--advertise"]
    await group.start()
    return nodes


async def _restart_one_and_lose_the_first(group: Deployment) -> str:
    first, second, *others = group.nodes
    await group.start()
    await asyncio.sleep(15)
    await group.reaches_all(first, 10)
    await second.stop()
    restart_s = await group.settle(60)
    await first.process.kill()
    loss_s = await group.settle(40, [second, *others])
    if any("--advertise" in node.process.log.read_text() for node in group.nodes):
        raise RunError("a warning asks for advertise, which all members have")
    return f"whole {restart_s:.0f} s after a stop, and {loss_s:.0f} s after a kill of the first"


async def _bytes_of_an_idle_day(machine: Machine) -> float:
    await asyncio.sleep(150)  # overlays exchange neighbours for two minutes
    before = await machine.carried_bytes()
    await asyncio.sleep(120)
    return (await machine.carried_bytes() - before) * 86_400 / 120


async def _serve(machine: Machine, role: str, name: str, **options: Any) -> Child:
    options |= {"listen": f"{machine.address}:{PORT}", "secret_file": "secret"}
    service = machine.child(name, [sys.executable, "-m", "chaos.networks.service", role, name, json.dumps(options)])
    await service.start()
    return service


async def _next_report(service: Child, seconds: float) -> Report:
    try:
        return msgspec.json.decode(await asyncio.wait_for(service.read_line(), seconds), type=Report)
    except TimeoutError:
        raise RunError(f"{service.name} has not reported for {seconds:g} s: {service.last_word}") from None


async def _report_after(service: Child, seconds: float) -> Report:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        await _next_report(service, 20)
    return await _next_report(service, 20)


class Trial(NamedTuple):
    """A story, and the systems to which it applies."""

    play: Callable[[Deployment], Awaitable[str]]
    stacks: tuple[str, ...] = STACKS


TRIALS: Final = {
    "idle-bytes": Trial(idle_bytes),
    "dns-outage": Trial(dns_outage),
    # A node of an overlay has no journal.
    "dns-restart": Trial(dns_restart, ("tcb-dynamic", "vcube-ps", "locamu")),
    "dns-upgrade": Trial(dns_upgrade, ("tcb-dynamic",)),
    "dns-threads": Trial(dns_threads),
    "router": Trial(router),
    "slow-reader": Trial(slow_reader, ("tcb-dynamic",)),
    # The members of a cube know each other's addresses from `peers`.
    "mapped-port": Trial(mapped_port, ("tcb-dynamic", *OVERLAYS, "locamu")),
    "reused-address": Trial(reused_address),
    **{day.__name__: Trial(day) for day in (power, nat, headless, docker, sidecar, upgrade)},
}
