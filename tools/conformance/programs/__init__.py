"""Applications of real libraries, which run as child processes.

A queue's program takes a role and a port. A `worker` prints the number of each job that it runs. A `producer` reads
lines `FIRST COUNT`, adds those jobs in one call, and prints the seconds that this took, or `failed` and why.
"""

import os
import subprocess
import sys
from pathlib import Path

from harness.processes import ROOT, SyncChild

_HERE = Path(__file__).parent
_LINES = {
    **{name: ["node", str(_HERE / f"{name}.js")] for name in ("bullmq", "cache", "sentinel", "sockets")},
    **{
        name: [sys.executable, "-m", f"{__name__}.{name}_queue"]
        for name in ("arq", "celery", "faststream", "rq", "taskiq")
    },
    "sidekiq": ["ruby", str(_HERE / "sidekiq_queue.rb")],
}


class Program:
    """A child process that lasts for a `with` block. Its errors go to `log`."""

    def __init__(self, folder, name, *arguments, prefix=()):
        self.log = folder / "-".join(map(str, [name, *arguments, "log"]))
        self._line = [*prefix, *_LINES[name], *map(str, arguments)]

    def __enter__(self):
        paths = {"NODE_PATH": f"{ROOT}/build/node/node_modules", "PYTHONPATH": f"{ROOT}/build/arq"}
        environment = os.environ | paths | {"PYTHONUNBUFFERED": "1"}
        with self.log.open("a") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.process = SyncChild(self._line, **pipes, cwd=ROOT, env=environment, text=True, bufsize=1)
        os.set_blocking(self.process.stdout.fileno(), "worker" not in self._line)
        return self

    def __exit__(self, *error):
        self.process.kill()
        self.process.__exit__(*error)

    def ask(self, *words):
        """Send a line, and return the next that the program prints."""
        print(*words, file=self.process.stdin)
        answer = self.process.stdout.readline()
        assert answer, self.log.read_text()
        return answer.strip()

    def jobs_run(self):
        """Return the numbers that a worker has printed since the last call."""
        assert self.process.poll() is None, self.log.read_text()
        return [int(line) for line in (self.process.stdout.buffer.read() or b"").split(b"\n") if line.isdigit()]
