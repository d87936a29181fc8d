"""This module runs containers of an unpacked image under bubblewrap, on a bridge that has no way out.

A container's command is process 1, runs as the image's user without capabilities, and has a read-only root. Each start
gets a network namespace and a new address. Names resolve through one `/etc/hosts`, which follows these addresses.
The caller must be root in network and mount namespaces of its own, so that the machine's settings stay as they are.
"""

import contextlib
import http.client
import itertools
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Final, NamedTuple

from chaos.pods.image import Image
from harness.processes import RunError, SyncChild
from harness.store_sites import until

PASSWORD: Final = "first-password-" * 4
SECRET: Final = "first-secret-" * 4
GRACE_S: Final = 30
"""How long Compose and Kubernetes wait between SIGTERM and SIGKILL."""
COMMAND_S: Final = 300
_BRIDGE: Final = "pods0"


class Spec(NamedTuple):
    """What a file of `deploy/` says of one container."""

    name: str
    host_names: list[str]
    line: list[str]
    variables: dict[str, str]
    group: int | None = None
    """A pod's `fsGroup`, to which its volume of root is opened. Without one, the image's user owns the volume."""
    secret_mode: int = 0o400


def _ip(*commands: str, namespace: Path | None = None) -> None:
    enter = ["nsenter", f"--net={namespace}"] if namespace else []
    subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)


def make_bridge() -> None:
    """Make the bridge, at which the caller has an address of each family."""
    _ip(
        "link set lo up",
        f"link add {_BRIDGE} address 02:77:00:00:00:01 type bridge",
        f"address add 10.77.0.1/24 dev {_BRIDGE}",
        f"address add fd77::1/64 dev {_BRIDGE} nodad",
        f"link set {_BRIDGE} up",
    )


class Engine:
    """The containers of one trial, which have only IPv4 or only IPv6. Their volumes and logs are in `folder`."""

    def __init__(self, image: Image, folder: Path, *, has_ipv6: bool) -> None:
        self.image = image
        self.folder = folder
        self.has_ipv6 = has_ipv6
        self.running: list[Container] = []
        self.numbers = itertools.count(10)

    def start(self, specs: list[Spec]) -> list[Container]:
        """Return new containers that have been started."""
        return [Container(self, spec).start() for spec in specs]

    def publish_names(self) -> None:
        """Write the addresses of the running containers into the file that all have as `/etc/hosts`."""
        lines = [f"{each.address} {' '.join(each.spec.host_names)}\n" for each in self.running]
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))

    def close(self) -> None:
        """Kill all containers."""
        for container in list(self.running):
            container.stop(signal.SIGKILL)


class Container:
    """One container, whose volume and secrets outlast its starts."""

    def __init__(self, engine: Engine, spec: Spec) -> None:
        self.spec = spec
        self.name = spec.name
        self.number = 0
        """The last part of its address."""
        self._engine = engine
        self._folder = engine.folder / spec.name
        self._user, self._group = map(int, engine.image.user.split(":"))
        self.volume = self._folder / "data"
        self.log = self._folder / "log"
        self._namespace = self._folder / "network"
        (self._folder / "secrets").mkdir(parents=True)
        self._namespace.touch()
        self.write_secrets()
        self.lose_volume()

    @property
    def address(self) -> str:
        """Its IP address since its last start."""
        return f"fd77::{self.number}" if self._engine.has_ipv6 else f"10.77.0.{self.number}"

    def lose_volume(self) -> None:
        """Give the stopped container an empty volume."""
        shutil.rmtree(self.volume, ignore_errors=True)
        self.volume.mkdir(0o700)
        if self.spec.group is None:
            os.chown(self.volume, self._user, self._group)
            return
        (self.volume / "lost+found").mkdir()
        for folder in (self.volume, self.volume / "lost+found"):
            os.chown(folder, 0, self.spec.group)
            folder.chmod(0o2770)

    def write_secrets(self, password: str = PASSWORD, secret: str = SECRET) -> None:
        """Replace both files at once as a kubelet does: they are links into `..data`, which is a link to a folder."""
        folder = self._folder / "secrets"
        version = Path(tempfile.mkdtemp(prefix="..", dir=folder))
        version.chmod(0o755)
        owner = (self._user, 0) if self.spec.group is None else (0, self.spec.group)
        for name, text in (("password", password), ("secret", secret)):
            (version / name).write_text(f"{text}\n")
            (version / name).chmod(self.spec.secret_mode)
            os.chown(version / name, *owner)
            with contextlib.suppress(FileExistsError):
                (folder / name).symlink_to(f"..data/{name}")
        (folder / "..next").symlink_to(version.name)
        (folder / "..next").rename(folder / "..data")

    def start(self, number: int = 0) -> Container:
        """Start the container, by default at an address that no other has had."""
        self.number = number or next(self._engine.numbers)
        subprocess.run(["unshare", f"--net={self._namespace}", "true"], check=True)
        # An address always has the same MAC address, so that no neighbour's cache is outdated.
        peer = f"peer name eth0 address 02:77:00:00:00:{self.number:02x} netns {self._namespace}"
        _ip(f"link add pod{self.number} type veth {peer}", f"link set pod{self.number} master {_BRIDGE} up")
        network = f"{self.address}/64 nodad" if self._engine.has_ipv6 else f"{self.address}/24"
        _ip("link set lo up", f"address add {network} dev eth0", "link set eth0 up", namespace=self._namespace)
        shutil.rmtree(self._folder / "tmp", ignore_errors=True)
        (self._folder / "tmp").mkdir()
        (self._folder / "tmp").chmod(0o1777)
        self._engine.running.append(self)
        self._engine.publish_names()
        with self.log.open("a") as log:
            self._sandbox = SyncChild(self._confined(self.spec.line), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self

    def _confined(self, line: list[str]) -> list[str]:
        image = self._engine.image
        words = ["nsenter", f"--net={self._namespace}", "bwrap", "--ro-bind", image.root, "/"]
        words += "--proc", "/proc", "--dev", "/dev", "--tmpfs", "/run"
        words += "--bind", str(self.volume), "/data", "--bind", f"{self._folder}/tmp", "/tmp"
        words += "--ro-bind", f"{self._folder}/secrets", "/run/secrets"
        words += "--ro-bind", f"{self._engine.folder}/hosts", "/etc/hosts", "--ro-bind", os.devnull, "/etc/resolv.conf"
        words += "--unshare-pid", "--as-pid-1", "--unshare-uts", "--hostname", self.name
        words += "--chdir", image.folder, "--clearenv"
        for name, value in (image.variables | self.spec.variables).items():
            words += "--setenv", name, value
        words += "setpriv", f"--reuid={self._user}", f"--regid={self._group}", f"--groups={self._group}"
        return [*words, "--no-new-privs", "--bounding-set=-all", *line]

    def execute(self, *line: str, data: bytes = b"") -> None:
        """Run a command beside the container's own, as `kubectl exec` does. Raises `RunError` if it fails."""
        done = subprocess.run(
            self._confined(list(line)), input=data, capture_output=True, timeout=COMMAND_S, check=False
        )
        if done.returncode:
            said = (done.stdout + done.stderr).decode(errors="replace").strip()
            raise RunError(f"`{' '.join(line)}` has ended with {done.returncode} in {self.name}: {said}")

    def _first_process(self) -> int:
        until(lambda: _children(self._sandbox.pid), f"process 1 of {self.name}")
        return _children(self._sandbox.pid)[0]

    def has_children(self) -> bool:
        """Return whether process 1 has a child, which may be a zombie."""
        return bool(_children(self._first_process()))

    def send_signal(self, number: int) -> None:
        """Send a signal to process 1."""
        os.kill(self._first_process(), number)

    def stop(self, number: int = signal.SIGTERM) -> None:
        """End the container. Raises `RunError` unless it takes SIGTERM, if that is the signal, for a clean end."""
        if self._sandbox.poll() is None:
            self.send_signal(number)
            try:
                self._sandbox.wait(GRACE_S)
            except subprocess.TimeoutExpired:
                self.send_signal(signal.SIGKILL)
        status = self._sandbox.wait()
        self._engine.running.remove(self)
        self._engine.publish_names()
        _ip(f"link delete pod{self.number}")
        subprocess.run(["umount", self._namespace], check=True)
        if number == signal.SIGTERM and status:
            raise RunError(f"{self.name} has ended with {status} after SIGTERM")

    def is_ready(self) -> bool:
        """Probe the container at its address, as a kubelet does. Raises `RunError` if it has ended."""
        if (status := self._sandbox.poll()) is not None:
            raise RunError(f"{self.name} has ended with {status}: {self.log.read_text().splitlines()[-1:]}")
        connection = http.client.HTTPConnection(self.address, 9400, timeout=6)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/readyz")
            return connection.getresponse().status == http.client.OK
        return False


def _children(process: int) -> list[int]:
    return [int(each) for file in Path(f"/proc/{process}/task").glob("*/children") for each in file.read_text().split()]
