"""Machines that are far apart, on one Linux host: a network namespace for each, and a router in between.

The router carries IP packets, so programs meet the kernel's TCP with its slow start. Each direction of a link has a
delay, a rate and a drop-tail queue. It needs root, `unshare`, `nsenter`, `ip` and /dev/net/tun, but not `netem`.
"""

import fcntl
import itertools
import multiprocessing
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from harness.processes import RunError, SyncChild

MTU: Final = 9000
"""Jumbo frames, so that a router in Python keeps up."""
LEAST_QUEUE_S: Final = 0.05
"""A link queues for its round trip, and at least so long."""
_SET_INTERFACE: Final = 0x400454CA
_BARE_IP_PACKETS: Final = 0x1001
_IPV4: Final = 4
_LAST_BYTE_OF_DESTINATION: Final = 19
_ISOLATED: Final = "CAUSALCAST_OWN_NETWORK"


def isolate() -> None:
    """Run this program anew in a network namespace of its own, unless that is done. Raises `RunError` if it cannot."""
    if _ISOLATED in os.environ:
        return
    with suppress(OSError):
        if Path("/dev/net/tun").exists() and subprocess.run(["unshare", "--net", "true"], check=False).returncode == 0:
            os.execvpe("unshare", ["unshare", "--net", *sys.orig_argv], os.environ | {_ISOLATED: "1"})
    raise RunError("this needs Linux, root, /dev/net/tun, and the programs unshare, nsenter and ip")


@dataclass
class _Direction:
    """One direction of a link. `is_down` and `carried` are shared with the router's process."""

    delay_s: float
    bytes_per_s: float
    is_down: Any = field(default_factory=lambda: multiprocessing.RawValue("b"))
    carried: Any = field(default_factory=lambda: multiprocessing.RawValue("q"))
    free_at: float = 0.0
    packets: deque[tuple[float, bytes]] = field(default_factory=deque)

    def admit(self, packet: bytes, now: float) -> None:
        """Queue `packet` until its arrival, or drop it."""
        leaves_at = max(self.free_at, now) + len(packet) / self.bytes_per_s
        if not self.is_down.value and leaves_at - now <= max(2 * self.delay_s, LEAST_QUEUE_S):
            self.free_at = leaves_at
            self.carried.value += len(packet)
            self.packets.append((leaves_at + self.delay_s, packet))


class WideArea:
    """The machines and their router, while this context is entered. Call `isolate` first."""

    def __init__(self, round_trips_s: Mapping[tuple[str, str], float], mbit: float) -> None:
        """`round_trips_s` names each pair of machines once."""
        self._names = list(dict.fromkeys(itertools.chain(*round_trips_s)))
        self._directions = {
            direction: _Direction(seconds / 2, mbit * 125_000)
            for (one, other), seconds in round_trips_s.items()
            for direction in ((one, other), (other, one))
        }
        self._namespaces: dict[str, int] = {}
        """By machine, the id of a process in its namespace."""
        self._devices: dict[str, int] = {}
        self._exits = ExitStack()

    def __enter__(self) -> Self:
        assert _ISOLATED in os.environ
        with ExitStack() as exits:
            for name in self._names:
                self._make_machine(name, exits)
            router = multiprocessing.get_context("fork").Process(target=self._route, daemon=True)
            router.start()
            exits.callback(router.join)
            exits.callback(router.kill)
            self._exits = exits.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._exits.close()

    def address(self, name: str) -> str:
        """Return the IP address of a machine, from a range that is reserved for benchmarks."""
        return f"198.18.0.{self._names.index(name) + 1}"

    def start(self, name: str, line: Sequence[str], folder: Path) -> SyncChild:
        """Run a program on a machine, with its output in `folder`. It is killed at the end."""
        with (folder / f"{name}.log").open("ab") as log:
            process = SyncChild([*self.enter(name), *line], cwd=folder, stdout=log, stderr=log)
        self._exits.callback(process.wait)
        self._exits.callback(process.kill)
        return process

    def set_down(self, one: str, other: str, *, down: bool) -> None:
        """Drop all packets between two machines, or carry them again."""
        self._directions[one, other].is_down.value = down
        self._directions[other, one].is_down.value = down

    def carried(self, sender: str, receiver: str) -> int:
        """Return the bytes of all packets from one machine to another so far, with their headers."""
        return int(self._directions[sender, receiver].carried.value)

    def enter(self, name: str) -> list[str]:
        """Return the words that run a program on a machine."""
        return ["nsenter", f"--net=/proc/{self._namespaces[name]}/ns/net"]

    def _make_machine(self, name: str, exits: ExitStack) -> None:
        line = ["unshare", "--net", "sh", "-c", "echo && exec cat"]
        holder = exits.enter_context(SyncChild(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        exits.callback(holder.kill)
        assert holder.stdout is not None
        holder.stdout.readline()
        self._namespaces[name] = holder.pid
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        exits.callback(os.close, device)
        self._devices[name] = device
        fcntl.ioctl(device, _SET_INTERFACE, struct.pack("16sH", b"far", _BARE_IP_PACKETS))
        subprocess.run(["ip", "link", "set", "far", "netns", str(holder.pid)], check=True)
        for step in (
            "link set lo up",
            f"address add {self.address(name)}/24 dev far",
            f"link set far up mtu {MTU} txqueuelen 10000",
            "route replace 198.18.0.0/24 dev far congctl cubic",
        ):
            subprocess.run([*self.enter(name), "ip", *step.split()], check=True)

    def _route(self) -> None:
        senders = {device: name for name, device in self._devices.items()}
        receivers = dict(enumerate(self._names, 1))
        while True:
            due = min((each.packets[0][0] for each in self._directions.values() if each.packets), default=None)
            readable, _, _ = select.select(senders, (), (), None if due is None else max(due - time.monotonic(), 0))
            now = time.monotonic()
            for device in readable:
                with suppress(BlockingIOError):
                    while packet := os.read(device, MTU):
                        receiver = receivers.get(packet[_LAST_BYTE_OF_DESTINATION], "")
                        if packet[0] >> 4 == _IPV4 and (senders[device], receiver) in self._directions:
                            self._directions[senders[device], receiver].admit(packet, now)
            for (_, receiver), direction in self._directions.items():
                while direction.packets and direction.packets[0][0] <= now:
                    os.write(self._devices[receiver], direction.packets.popleft()[1])
