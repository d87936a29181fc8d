"""The bus on Windows, on both of its event loops. `make windows` runs this under Wine, and the workflow on Windows.

Of the shared test code it imports only `harness.processes`, since the rest needs Linux or macOS.
"""

import asyncio
import contextlib
import errno
import json
import os
import random
import re
import shutil
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from websockets.sync.client import connect

import causalcast
from causalcast import datatypes
from harness.processes import ROOT, running

HOST = "127.0.0.1"
PROGRAMS = Path(__file__).with_name("programs")
STACKS = ["TCB", "pc", "cptcast", "vcube-ps", "locamu"]
PATIENCE_S = 60
LINES = 30
PORT_SKIPPED = "so a worker skips it"
"""This warning may follow a kill: Wine 8 at times keeps the port of a process that was killed in `select`."""

pytestmark = pytest.mark.skipif(sys.platform != "win32", reason="`make windows` runs these")


@pytest.fixture(params=["Proactor", "Selector"])
def loop_kind(request):
    """Python's default, and the loop that daphne chooses."""
    return request.param


@pytest.fixture
def run(loop_kind):
    """What `asyncio.run` is on that loop."""
    with asyncio.Runner(loop_factory=getattr(asyncio, f"{loop_kind}EventLoop")) as runner:
        yield lambda work: runner.run(asyncio.wait_for(work, PATIENCE_S))


@pytest.fixture
def python(loop_kind, tmp_path):
    """The command of a Python in which all threads get that loop."""
    (tmp_path / "on_loop.py").write_text(
        "import asyncio, runpy, sys, warnings\n"
        "with warnings.catch_warnings(action='ignore'):\n"
        f"    asyncio.set_event_loop_policy(asyncio.Windows{loop_kind}EventLoopPolicy())\n"
        "del sys.argv[0]\n"
        "(runpy.run_path if sys.argv[0].endswith('.py') else runpy.run_module)(sys.argv[0], run_name='__main__')\n"
    )
    return [sys.executable, str(tmp_path / "on_loop.py")]


def free_ports(number):
    """Return consecutive free ports, below those that outgoing connections take."""
    while True:
        ports = range(first := random.randrange(25_000, 32_000), first + number)
        with contextlib.suppress(OSError):
            for port in ports:
                with socket.socket() as probe:
                    probe.bind((HOST, port))
            return ports


def addresses(*names):
    return {name: f"{HOST}:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {PATIENCE_S} s"
        time.sleep(0.05)


def finished(line, **options):
    return subprocess.run(
        line, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE_S, check=False, **options
    )


# ---------------------------------------------------------------------- one process


@pytest.mark.parametrize("stack", STACKS)
def test_the_first_program_of_the_readme(stack, python, tmp_path):
    program = re.search(r"```python\n(.*?)```", (ROOT / "README.md").read_text("utf-8"), re.DOTALL)[1]
    assert 'stack="tcb-dynamic"' in program
    (tmp_path / "first.py").write_text(program.replace('stack="tcb-dynamic"', f'stack="{stack}"'))
    done = finished([*python, str(tmp_path / "first.py")])
    assert (done.returncode, done.stdout, done.stderr) == (0, "Shall we meet?\nYes, at noon.\n", "")


@pytest.mark.parametrize("stack", STACKS)
def test_sync_buses_exchange_small_and_large_messages_under_a_secret(stack, tmp_path):
    (tmp_path / "secret").write_text(os.urandom(32).hex() + "\n")
    peers = addresses("london", "paris")
    london, paris = (
        causalcast.SyncBus(causalcast.Bus(name, listen=at, peers=peers, stack=stack, secret_file=tmp_path / "secret"))
        for name, at in peers.items()
    )
    payloads = [os.urandom(size) for size in (1, 100, 500_000) * 10]
    with london, paris, paris.subscribe("plans") as messages:
        for payload in payloads:
            london.publish("plans", payload, timeout=PATIENCE_S)
        assert [messages.receive(PATIENCE_S).payload for _ in payloads] == payloads


async def exchange(sender, receiver):
    async with receiver.subscribe("plans") as messages:
        await sender.publish("plans", b"hello")
        return (await anext(messages)).payload


def test_buses_talk_over_tls(run, tmp_path):
    def certify(name, *options):
        new_key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
        line = f"openssl req -x509 -config empty.cnf {new_key} -subj /CN={name} -out {name}.pem {' '.join(options)}"
        done = finished(line.split(), cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        return causalcast.Tls(tmp_path / f"{name}.pem", tmp_path / f"{name}.key", tmp_path / "authority.pem")

    (tmp_path / "empty.cnf").write_text("[req]\ndistinguished_name = names\n[names]\n")
    certify("authority", "-addext basicConstraints=critical,CA:true -addext keyUsage=critical,keyCertSign")
    peers = addresses("london", "paris")
    tls = {name: certify(name, "-CA authority.pem -CAkey authority.key") for name in peers}

    async def main():
        london, paris = (causalcast.Bus(name, listen=at, peers=peers, tls=tls[name]) for name, at in peers.items())
        async with london, paris:
            return await exchange(london, paris), await exchange(paris, london)

    assert run(main()) == (b"hello", b"hello")


def test_a_second_bus_cannot_take_the_port_of_the_first(run):
    listen = addresses("both")["both"]

    async def main():
        async with causalcast.Bus("london", listen=listen), causalcast.Bus("paris", listen=listen):
            pass

    with pytest.raises(OSError, match=listen.rpartition(":")[2]) as caught:
        run(main())
    assert caught.value.errno == errno.EADDRINUSE


def test_a_bus_still_listens_after_callers_that_reset_their_connections(run):
    listen = addresses("london", "paris")

    async def main():
        async with causalcast.Bus("london", listen=listen["london"]) as london:
            for _ in range(10):  # the loop stands still, so each is reset before it is accepted
                with socket.create_connection((HOST, int(listen["london"].rpartition(":")[2]))) as caller:
                    caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("HH", 1, 0))
            async with causalcast.Bus("paris", listen=listen["paris"], join=listen["london"]) as paris:
                return await exchange(paris, london)

    assert run(main()) == b"hello"


def test_a_worker_skips_a_port_that_another_program_has(run, tmp_path):
    first = free_ports(2)[0]

    async def main():
        async with causalcast.WorkerBus(tmp_path, listen=f"{HOST}:{first}", machine="web") as bus:
            return bus.name

    with socket.create_server((HOST, first)):
        assert run(main()) == "web-1"


# ---------------------------------------------------------------------- several processes


class Worker:
    """A process of `bus_worker.py`, which has entered its bus."""

    def __init__(self, process):
        self.process = process
        self.heard = []
        self.name = process.stdout.readline().strip()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with contextlib.suppress(ValueError):  # the test has closed the pipe
            for line in self.process.stdout:
                self.heard.append(line.strip())

    def say(self, text):
        print(text, file=self.process.stdin, flush=True)


@pytest.fixture
def start_workers(python, tmp_path):
    """A function that starts some workers at the same time. None of them may log a traceback."""
    listen = f"{HOST}:{free_ports(6)[0]}"
    with (tmp_path / "log").open("ab") as log, contextlib.ExitStack() as exits:

        def start(number, stack="TCB"):
            line = [*python, str(PROGRAMS / "bus_worker.py"), str(tmp_path / "data"), listen, stack]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log, "text": True}
            processes = [exits.enter_context(running(line, **pipes)) for _ in range(number)]
            return sorted(map(Worker, processes), key=lambda worker: worker.name)

        yield start
    assert "Traceback" not in (tmp_path / "log").read_text()


def all_hear_each_other(workers, word):
    for worker in workers:
        worker.say(f"{word} from {worker.name}")
    until(lambda: all(f"{word} from {one.name}" in other.heard for one in workers for other in workers))


def lines_of(speaker, heard):
    return [text for text in heard if text.startswith(f"{speaker} says")]


@pytest.mark.parametrize("stack", ["TCB", "pc", "cptcast"])
def test_workers_lose_nothing_when_one_is_killed_and_its_successor_takes_the_slot(stack, start_workers, tmp_path):
    victim, *others = workers = start_workers(3, stack)
    assert [worker.name for worker in workers] == ["web-0", "web-1", "web-2"]
    all_hear_each_other(workers, "hello")
    for line in range(LINES):
        for worker in others:
            worker.say(f"{worker.name} says {line}")
        if line == LINES // 3:
            victim.process.kill()
    until(lambda: all(f"{one.name} says {LINES - 1}" in other.heard for one in others for other in others))
    for listener in others:
        for speaker in others:
            assert lines_of(speaker.name, listener.heard) == [f"{speaker.name} says {line}" for line in range(LINES)]

    [successor] = start_workers(1, stack)
    assert successor.name == ("web-3" if PORT_SKIPPED in (tmp_path / "log").read_text() else "web-0")
    all_hear_each_other([successor, *others], "again")
    for worker in (successor, *others):
        worker.process.stdin.close()
        assert worker.process.wait(PATIENCE_S) == 0


def test_a_new_worker_finds_the_others_after_their_folder_was_deleted(start_workers, tmp_path):
    workers = start_workers(2)
    shutil.rmtree(tmp_path / "data", ignore_errors=True)  # Windows keeps the files that are open
    workers += start_workers(1)
    assert [worker.name for worker in workers] == ["web-0", "web-1", "web-2"]
    all_hear_each_other(workers, "hello")


class Visitor:
    """A client of `channels_chat.py` or `socketio_chat.py`, which its worker has greeted."""

    def __init__(self, kind, port, exits):
        self._is_socketio = kind == "socketio"
        url = f"ws://{HOST}:{port}/socket.io/?EIO=4&transport=websocket"
        self._socket = exits.enter_context(connect(url, open_timeout=PATIENCE_S, close_timeout=1, proxy=None))
        assert self.hear().startswith("worker")

    def say(self, text):
        self._socket.send("42" + json.dumps(["say", text]) if self._is_socketio else text)

    def hear(self):
        while True:
            text = self._socket.recv(PATIENCE_S)
            if not self._is_socketio:
                return text
            if text.startswith("42"):
                return json.loads(text[2:])[1]
            if text[0] in "02":  # the server's greeting, or its ping
                self._socket.send("40" if text[0] == "0" else "3")


@pytest.mark.parametrize("kind", ["channels", "socketio"])
def test_a_chat_on_three_servers_loses_nothing_when_one_is_killed(kind, python, tmp_path):
    ports = free_ports(10)
    environment = os.environ | {"DATA": str(tmp_path / "data"), "LISTEN": f"{HOST}:{ports[4]}"}
    with (tmp_path / "log").open("ab") as log, contextlib.ExitStack() as exits:

        def serve(port):
            # With `--loop none`, uvicorn leaves the choice of the loop to Python.
            line = [*python, "uvicorn", f"{kind}_chat:app", "--host", HOST, "--port", str(port), "--loop", "none"]
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            return exits.enter_context(running(line, cwd=PROGRAMS, env=environment, **streams))

        def visit(port):
            until(lambda: f"running on http://{HOST}:{port}" in (tmp_path / "log").read_text())
            return Visitor(kind, port, exits)

        victim, *_ = [serve(port) for port in ports[:3]]
        _, *visitors = [visit(port) for port in ports[:3]]
        for line in range(LINES):
            for number, visitor in enumerate(visitors):
                visitor.say(f"{number} says {line}")
            if line == LINES // 3:
                victim.kill()
        for visitor in visitors:
            heard = [visitor.hear() for _ in range(2 * LINES)]
            for number in range(2):
                assert lines_of(number, heard) == [f"{number} says {line}" for line in range(LINES)]

        serve(ports[3])
        visitors.append(visit(ports[3]))
        visitors[-1].say("back")
        assert [visitor.hear() for visitor in visitors] == ["back"] * 3
        script = finished([*python, str(PROGRAMS / f"{kind}_chat.py"), "script"], env=environment)
        assert (script.returncode, [line for line in script.stderr.splitlines() if PORT_SKIPPED not in line]) == (0, [])
        assert [visitor.hear() for visitor in visitors] == ["script"] * 3
        assert not re.search("Traceback|missed messages", (tmp_path / "log").read_text())


# ---------------------------------------------------------------------- what needs Linux or macOS


@pytest.mark.parametrize(
    "make",
    [
        lambda path, listen: causalcast.open("paris", listen=listen, journal=path),
        lambda path, listen: datatypes.open("paris", listen=listen, journal=path),
        lambda path, listen: datatypes.worker(path, listen=listen),
    ],
    ids=["group", "replica", "worker"],
)
def test_a_journal_is_refused_before_any_file_is_made(make, tmp_path):
    async def main():
        async with make(tmp_path / "paris", addresses("paris")["paris"]):
            pass

    with pytest.raises(causalcast.JournalError, match="paris cannot be used: journals need Linux or macOS"):
        asyncio.run(main())
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize("command", ["node", "store"])
def test_the_node_and_the_store_are_refused(command):
    done = finished([sys.executable, "-m", "causalcast", command, "paris"])
    assert done.returncode == 3
    assert f"'causalcast {command}' needs Linux or macOS" in done.stderr


def test_the_simulated_cluster_is_refused():
    with pytest.raises(ImportError, match="Linux or macOS"):
        import causalcast.testing  # noqa: F401, PLC0415
