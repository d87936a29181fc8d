"""Real web servers, each of which stands for one machine and runs the examples."""

import contextlib
import http.client
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from harness.ports import HOST, free_port, free_range
from harness.processes import SyncChild

EXAMPLES = Path(__file__).resolve().parents[2] / "examples" / "web"
PATIENCE_S = 180
REQUESTS_IN_A_LIFE = 15
PORTS = 16
STARTED = re.compile(r"(?:Started server process \[|Booting worker with pid: )(\d+)")


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {PATIENCE_S} s"
        time.sleep(0.1)


class Server:
    """A server with its workers, which stands for one machine."""

    def __init__(self, folder: Path, command: str) -> None:
        self.folder, self.port, self.listen = folder, free_port(), f"{HOST}:{free_range(PORTS)[0]}"
        shutil.copytree(EXAMPLES, folder / "app")
        self._command = command.format(host=HOST, port=self.port, life=REQUESTS_IN_A_LIFE).split()
        self.machines = ""
        self.process = None

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            self.process = SyncChild(
                [sys.executable, "-m", *self._command],
                cwd=self.folder / "app",
                env=os.environ | {"DATA": str(self.folder / "data"), "LISTEN": self.listen, "MACHINES": self.machines},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def kill(self) -> None:
        """Kill the server and all its workers at once."""
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()

    @property
    def workers(self) -> list[str]:
        """All that were ever started."""
        return STARTED.findall(self.log)

    def connect(self) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(HOST, self.port, timeout=PATIENCE_S)
        connection.connect()
        return connection

    def count(self) -> int | None:
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(self.connect()) as connection:
            connection.request("GET", "/visits")
            return int(connection.getresponse().read())
        return None
