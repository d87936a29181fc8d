"""This module finds or builds the programs of each system, and makes the network namespaces in which they run."""

import ctypes
import importlib.util
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from benchmarks.report import FOLDER

SOURCES: Final = Path(__file__).parent
_CLONE_NEWNET: Final = 0x40000000


class UnavailableError(Exception):
    """A peer cannot run on this machine."""


def _program(name: str) -> str:
    path = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if path is None:
        raise UnavailableError(f"the program {name} is not installed")
    return path


def _build(name: str, *commands: list[str]) -> Path:
    """Build a driver in a copy of its folder, and return that copy. Its library comes from the package registry."""
    folder = (FOLDER / "peers" / name).absolute()
    shutil.copytree(SOURCES / name, folder, dirs_exist_ok=True)
    for command in commands:
        if subprocess.run(command, cwd=folder, check=False).returncode:
            raise UnavailableError(f"`{' '.join(command)}` has failed in {folder}")
    return folder


def member_command(system: str) -> list[str]:
    """Return the command that runs members of `system`. It may need the network. Raises `UnavailableError`."""
    if system == "memberlist":
        return [str(_build("memberlist", [_program("go"), "build", "-mod=mod", "-buildvcs=false"]) / "member")]
    if system == "mosquitto" and importlib.util.find_spec("paho") is None:
        raise UnavailableError("the package paho-mqtt is not installed")
    if system == "pyzmq" and importlib.util.find_spec("zmq") is None:
        raise UnavailableError("the package pyzmq is not installed")
    return [sys.executable, "-m", "benchmarks.peers.member", system]


def server_command(system: str, address: str) -> list[str]:
    """Return the command of the server of `system`, or an empty one if it has none. Raises `UnavailableError`."""
    host, _, port = address.partition(":")
    if system == "nats":
        return [_program("nats-server"), "-a", host, "-p", port]
    if system == "mosquitto":
        settings = FOLDER / "peers" / "mosquitto.conf"
        settings.parent.mkdir(parents=True, exist_ok=True)
        # By default it drops what exceeds 1,000 queued messages.
        settings.write_text(f"listener {port} {host}\nallow_anonymous true\nmax_queued_messages 0\n")
        return [_program("mosquitto"), "-c", str(settings)]
    return []


def enter_new_network() -> bool:
    """Move this thread, and the children that it starts from now on, into a new network that has only loopback.

    Returns whether that was possible. It needs root on Linux, and the program `ip`.
    """
    ip = shutil.which("ip") or shutil.which("ip", path="/usr/sbin")
    if ip is None or sys.platform != "linux" or ctypes.CDLL(None).unshare(_CLONE_NEWNET):
        return False
    subprocess.run([ip, "link", "set", "lo", "up"], check=True)
    return True


def loopback_bytes(pid: int) -> int:
    """Return the bytes that loopback has carried in the network of the process `pid`, with all headers."""
    rows = (line.partition(":") for line in Path(f"/proc/{pid}/net/dev").read_text().splitlines())
    return next(int(counts.split()[0]) for name, _, counts in rows if name.strip() == "lo")
