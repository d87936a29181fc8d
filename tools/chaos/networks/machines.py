"""Machines on a network of their own, made of Linux's namespaces. This needs root, iproute2, nftables and conntrack.

A `Network` is a bridge and a name server in one namespace. Each `Machine` is a further namespace, with its own
`/etc/resolv.conf`. No interface leads to the real machine, whose own settings are never touched.

The namespaces have no names. The kernel removes each with its last process, and every process is killed when the
program that has started it ends. So nothing stays behind, even after `kill -9`.
"""

import asyncio
import itertools
import json
import secrets
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal, Self

from harness.processes import Child, RunError

PROGRAMS: Final = ("ip", "nft", "conntrack", "nsenter", "unshare", "setpriv")
PORT: Final = 7400
NAME_SERVER: Final = "10.77.0.1"
_BEHIND_ROUTER: Final = "192.168.77.2"
_SIDECAR_PORT: Final = 15_006
_MORTAL: Final = ("setpriv", "--pdeathsig", "KILL")
_HELPERS: Final = (sys.executable, "-S", "-P", str(Path(__file__).with_name("helpers.py")))
_POD_RESOLVER: Final = f"nameserver {NAME_SERVER}\nsearch app.svc.test svc.test cluster.test\noptions ndots:5\n"
"""The settings of a pod of Kubernetes, with which a look-up takes 40 s while the name server is silent."""


class Machine:
    """A network namespace, and the processes in it."""

    def __init__(self, network: Network, name: str) -> None:
        self.address = ""
        """Where the other machines reach it. Behind a router, that is the router's address."""
        self.router: Machine | None = None
        self.name = name
        self._network = network
        self._uplink: Machine | None = None
        self._children: list[Child] = []
        script = "mount --bind resolv.conf /etc/resolv.conf && echo made && exec cat"
        line = [*_MORTAL, "unshare", "--net", "--mount", "--propagation", "private", "sh", "-c", script]
        self._holder = Child(name, line, network.folder, network.folder)

    async def start(self) -> None:
        """Make the namespace. Raises `RunError`."""
        await self._holder.start()
        # Before this line, the holder may still be in the namespace of the real machine.
        await self._holder.read_line()
        await self.ip("link set lo up")

    def child(self, name: str, line: Sequence[str]) -> Child:
        """Return a process of this machine that has not started yet. Raises `RunError` if the machine is off."""
        if not self._holder.is_alive:
            raise RunError(f"the machine {self.name} is off")
        folder = self._network.folder
        enter = ["nsenter", f"--target={self._holder.pid}", "--net", "--mount", f"--wd={folder}"]
        self._children.append(Child(name, [*enter, *_MORTAL, *line], folder))
        return self._children[-1]

    async def run(self, *line: str, text: str = "") -> str:
        """Run a command with the input `text`, and return its output. Raises `RunError` if it fails."""
        async with self.child("commands", line) as command:
            command.input.write(text.encode())
            command.input.close()
            output = await command.output.read()
            if await command.wait():
                raise RunError(f"`{' '.join(line)}` has failed on {self.name}: {command.last_word}")
        return output.decode()

    async def ip(self, *commands: str) -> None:
        """Run commands of iproute2."""
        await self.run("ip", "-batch", "-", text="\n".join(commands) + "\n")

    async def plug_into(self, uplink: Machine, address: str, setting: str) -> None:
        """Connect this machine to `uplink`. `setting` is a command of iproute2 for the cable's end there."""
        self._uplink = uplink
        # The same address always has the same MAC address, so that no cache of ARP is outdated.
        mac = ":".join(f"{int(part):02x}" for part in ("2", "77", *address.split(".")))
        cable = f"link add {self.name} type veth peer name eth0 address {mac} netns {self._holder.pid}"
        await uplink.ip(cable, setting, f"link set {self.name} up")
        await self.ip(f"address add {address}/24 dev eth0", "link set eth0 up")

    async def add_sidecar(self) -> None:
        """Lead all connections to `PORT` through a proxy."""
        rule = f"iifname eth0 tcp dport {PORT} redirect to :{_SIDECAR_PORT}"
        await self.run("nft", "-f", "-", text=_table({"nat hook prerouting priority -100": rule}))
        sidecar = self.child("sidecar", [*_HELPERS, "sidecar", str(_SIDECAR_PORT), str(PORT)])
        await sidecar.start()
        await sidecar.read_line()

    async def restart_router(self) -> None:
        """Let this machine's router forget all connections."""
        assert self.router is not None
        await self.router.run("conntrack", "--flush")

    async def carried_bytes(self) -> int:
        """Return the bytes of all IP packets that this machine has sent and received."""
        (link,) = json.loads(await self.run("ip", "-json", "-statistics", "link", "show", "eth0"))
        ethernet_header = 14
        return sum(int(each["bytes"] - ethernet_header * each["packets"]) for each in link["stats64"].values())

    async def lose_power(self) -> None:
        """End the machine, so that its peers get neither a FIN nor a reset. Its address is free again."""
        assert self._uplink is not None
        await self._uplink.ip(f"link delete {self.name}")
        await self.end()

    async def end(self) -> None:
        """Kill all processes, which removes the namespace."""
        await asyncio.gather(*(child.kill() for child in (*self._children, self._holder)))


class Network:
    """A bridge with the addresses 10.77.0.0/24. Its files and logs go into `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._records: dict[str, list[str]] = {}
        self._mode = "answers"
        self._machines: list[Machine] = []
        self._free = (f"10.77.0.{number}" for number in itertools.count(10))

    async def __aenter__(self) -> Self:
        (self.folder / "resolv.conf").write_text(_POD_RESOLVER)
        (self.folder / "secret").touch(0o600)
        (self.folder / "secret").write_text(secrets.token_hex(32))
        self._write_zone()
        try:
            switch = await self._new_machine()
            bridge = "link add br0 address 02:77:00:00:00:01 type bridge"
            await switch.ip(bridge, f"address add {NAME_SERVER}/24 dev br0", "link set br0 up")
            server = switch.child("name-server", [*_HELPERS, "names", "zone.json", NAME_SERVER])
            await server.start()
            await server.read_line()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(machine.end() for machine in self._machines))

    def publish(self, name: str, *machines: Machine) -> None:
        """Let a DNS name stand for these machines."""
        self._records[name] = [machine.address for machine in machines]
        self._write_zone()

    def let_name_server(self, mode: Literal["answers", "fails", "hangs"]) -> None:
        """Let the name server answer, reply with SERVFAIL, or stay silent."""
        self._mode = mode
        self._write_zone()

    async def machine(self, address: str = "") -> Machine:
        """Return a new machine on the bridge, by default at an address that was never used."""
        machine = await self._new_machine()
        machine.address = address or next(self._free)
        await machine.plug_into(self._machines[0], machine.address, f"link set {machine.name} master br0")
        return machine

    async def machine_behind_router(self, mapped_port: int = 0) -> Machine:
        """Return a new machine behind NAT, whose `PORT` is the router's `mapped_port`, if that is given.

        The router drops the packets of connections that it does not know.
        """
        router = await self.machine()
        machine = await self._new_machine()
        machine.router = router
        machine.address = router.address
        await machine.plug_into(router, _BEHIND_ROUTER, f"address add 192.168.77.1/24 dev {machine.name}")
        await machine.ip("route add default via 192.168.77.1")
        await router.run("tee", "/proc/sys/net/ipv4/ip_forward", text="1")
        chains = {
            "nat hook postrouting priority 100": f"ip saddr {_BEHIND_ROUTER} masquerade",
            "filter hook forward priority 0": "ct state invalid drop; ct state new tcp flags != syn drop",
            "filter hook input priority 0": "meta l4proto tcp drop",
        }
        if mapped_port:
            mapping = f"ip daddr {router.address} tcp dport {mapped_port} dnat to {_BEHIND_ROUTER}:{PORT}"
            chains["nat hook prerouting priority -100"] = mapping
        await router.run("nft", "-f", "-", text=_table(chains))
        return machine

    async def _new_machine(self) -> Machine:
        machine = Machine(self, f"box{len(self._machines)}")
        self._machines.append(machine)
        await machine.start()
        return machine

    def _write_zone(self) -> None:
        draft = self.folder / "zone.new"
        draft.write_text(json.dumps([self._mode, self._records]))
        draft.replace(self.folder / "zone.json")


def _table(chains: dict[str, str]) -> str:
    """Return a table of nftables. `chains` has the rules for each type of chain."""
    lines = (f"chain c{number} {{ type {kind}; {rules}; }}\n" for number, (kind, rules) in enumerate(chains.items()))
    return f"table ip trial {{\n{''.join(lines)}}}\n"
