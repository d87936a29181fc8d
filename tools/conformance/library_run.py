"""One run of a library's suite against one server.

The suites come from the libraries' source packages. They have their ports built in and empty the databases there. So
each run has its own network namespace, copy of the source and temporary folder, and several can run at once. That needs
Linux with `unshare` and `ip`.
"""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from conformance.library_suites import SUITES
from conformance.redis_suite import FOLDER
from harness.processes import RunError
from harness.store_sites import Cluster, connect, redis_server, until

HERE: Final = Path(__file__).parent
WORK: Final = FOLDER / "libraries"
PYTHON: Final = WORK / "venv" / "bin" / "python"
SITES: Final = ("paris", "london", "tokyo")
TEST_S: Final = 300
"""A test that takes longer has failed."""
_SOME_FAILED: Final = 1
"""The status of a pytest that has run all its tests, and not passed all."""


class Outcome(NamedTuple):
    """What one server has made of a suite. The tests are named by pytest's node IDs."""

    passed: set[str]
    failed: set[str]
    skipped: set[str]
    seconds: float
    """How long pytest has run."""
    seconds_by_test: Counter[str]


def install() -> None:
    """Make the environment in which the suites run, unless it has the present libraries.txt."""
    wanted = HERE / "libraries.txt"
    installed = WORK / wanted.name
    if installed.exists() and installed.read_text() == wanted.read_text():
        return
    uv = [sys.executable, "-m", "uv", "--quiet"]
    subprocess.run([*uv, "venv", "--allow-existing", "--python", sys.executable, PYTHON.parent.parent], check=True)
    subprocess.run([*uv, "pip", "install", "--python", PYTHON, "-r", wanted], check=True)
    shutil.copy(wanted, installed)


def archive(name: str) -> Path:
    """Return a library's source package, which is downloaded once."""
    version = SUITES[name].version
    path = WORK / f"{name}-{version}.tar.gz"
    if not path.exists():
        pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", name, "-d", str(WORK)]
        subprocess.run([*pip, f"{name}=={version}"], check=True)
    return path


def run(
    name: str, kind: str, *, expression: str = "", tests: Collection[str] = (), title: str = "", in_memory: bool = False
) -> Outcome:
    """Run a suite against the server of a `kind`: redis, plain or exact. Raises `RunError` if pytest breaks off.

    An `expression` of `pytest -k`, or a collection of `tests`, narrows the suite. With `in_memory`, the journals are
    in a file system whose syncs take no time. The logs stay in a folder that is named by the `title`, or else the kind.
    """
    folder = WORK / name / (title or kind)
    with tempfile.TemporaryDirectory(dir="/dev/shm" if in_memory else None) as scratch:
        _unpack(name, folder, scratch)
        (folder / "chosen.json").write_text(json.dumps(sorted(tests)))
        within = [sys.executable, "-m", __spec__.name, _namespace(), name, kind, str(folder), expression]
        line = ["unshare", "--map-root-user", "--net", *within]
        ended = subprocess.run(line, env=os.environ | {"TMPDIR": scratch}, stdout=subprocess.PIPE, check=False)
    if ended.returncode:
        raise RunError(f"the suite of {name} has not run to its end; see {folder / 'pytest.log'}")
    return _outcome(folder, float(ended.stdout))


def _unpack(name: str, folder: Path, scratch: str) -> None:
    """Make `folder` a fresh copy of a library's source with the fixtures, whose tests use `scratch` for /tmp."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    # Files of the archive's own users could not be written within the namespace.
    subprocess.run(["tar", "--no-same-owner", "--strip-components=1", "-xf", archive(name), "-C", folder], check=True)
    for file in folder.glob("tests/**/*.py"):
        file.write_bytes(file.read_bytes().replace(b"/tmp/", f"{scratch}/".encode()))
    for target, fixture in {**SUITES[name].fixtures, "conformance_plugin.py": "plugin"}.items():
        with (folder / target).open("a") as appended:
            appended.write("\n" + (HERE / "fixtures" / f"{fixture}.py.in").read_text() if fixture else "")
    (folder / "conformance.ini").write_text(f"[pytest]\nasyncio_mode = auto\ntimeout = {TEST_S}\n")


def _outcome(folder: Path, seconds: float) -> Outcome:
    """Read what the plugin has recorded. A test has passed if its set-up, call and tear-down all have."""
    tests: dict[str, set[str]] = {"passed": set(), "failed": set(), "skipped": set()}
    seconds_by_test: Counter[str] = Counter()
    for line in (folder / "phases.jsonl").read_text().splitlines():
        test, result, duration = json.loads(line)
        tests[result].add(test)
        seconds_by_test[test] += duration
    failed = tests["failed"]
    skipped = tests["skipped"] - failed
    return Outcome(tests["passed"] - failed - skipped, failed, skipped, seconds, seconds_by_test)


def _namespace() -> str:
    return str(Path("/proc/self/ns/net").readlink())


# Within the namespace


@contextlib.contextmanager
def _server(kind: str, port: int, logs: Path) -> Iterator[None]:
    """Run a server at a port and at redis.sock in the temporary folder. The logs of its sites are kept in `logs`."""
    scratch = Path(tempfile.gettempdir())
    socket = "--unixsocket", str(scratch / "redis.sock")
    if kind == "redis":
        with redis_server(*socket, port=port):
            yield
        return
    options = ["--exact", ",".join(SITES)] if kind == "exact" else []
    with Cluster(scratch, *options, direct=True) as cluster:
        for name in SITES[:-1]:
            cluster.add(name)
        cluster.add(SITES[-1], "--port", str(port), *socket)
        until(lambda: connect(port).info("causal")["homes_settled"], "the last site's vote")
        yield
        for site in cluster.sites:
            shutil.copy(site.log, logs)
        if connect(port).info("causal")["homes_here"]:
            raise RunError(f"{SITES[-1]} has become the home, so the suite has not run at another site")


def _within(outer_namespace: str, name: str, kind: str, folder: str, expression: str) -> int:
    """Start the server, run pytest, and print its seconds. Returns 1 if pytest breaks off."""
    if outer_namespace == _namespace():
        raise RunError("the suite would reach this machine's own servers")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    suite = SUITES[name]
    source = Path(folder)
    conditions = [f"not ({each})" for each in suite.left_out] + [f"({expression})"] * bool(expression)
    line = [str(PYTHON), "-m", "pytest", "-c", "conformance.ini", "-p", "conformance_plugin", "-v", "--tb=native"]
    line += [*suite.tests.split(), "-k", " and ".join(conditions)]
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join(map(str, (source, source / "src"))),
        "PATH": os.pathsep.join((str(PYTHON.parent), os.environ["PATH"])),
    }
    with _server(kind, suite.port, source), (source / "pytest.log").open("w") as log:
        began = time.monotonic()
        status = subprocess.run(line, cwd=source, env=environment, stdout=log, stderr=log, check=False).returncode
        print(time.monotonic() - began)
    return int(status not in (0, _SOME_FAILED))


if __name__ == "__main__":
    sys.exit(_within(*sys.argv[1:]))
