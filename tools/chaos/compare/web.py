"""The everyday programs of a web project, with the manual's settings and the default timeouts of the libraries.

They run on real sockets and in real time, since the back ends have threads. Each has a process of its own.
"""

import asyncio
import contextlib
import gc
import json
import logging
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any, Final, override
from unittest.mock import patch

import causalcast
from chaos.compare.outcome import Outcome, count_objects
from chaos.groups.history import History
from harness.ports import free_range
from harness.processes import SyncChild, running

WORKERS: Final = 4
MESSAGES: Final = 50
VISITS: Final = 100
PATIENCE_S: Final = 20.0
"""The time limit of a step for which no library has one."""
ROOM: Final = "room"
JOB: Final = f"""
import os, sys, causalcast

bus = causalcast.SyncBus(causalcast.WorkerBus(sys.argv[1], listen=sys.argv[2])).start()
with bus.subscribe({ROOM!r}) as messages:
    bus.publish({ROOM!r}, b"result")
    while messages.receive().payload != b"thanks":
        pass
    os._exit(0)
"""
BURST: Final = 20_000
"""More messages than a subscription of a bus keeps."""
PAUSE_S: Final = 11.0
"""Longer than a sender of jobs relies on the last announcement of a worker."""
LAYER: Final = """
import asyncio, multiprocessing, os, sys, time
from causalcast.web.channels import BusChannelLayer

layer = BusChannelLayer(sys.argv[1], listen=sys.argv[2])
"""
WORKER: Final = f"""{LAYER}
async def main():
    await layer.new_channel()
    print("ready", flush=True)
    while True:
        job = await layer.receive("jobs")
        for _ in range(job.get("forks", 0)):
            child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[{PATIENCE_S}])
            child.start()
            child.terminate()
            child.join()
        print(job["text"], flush=True)

asyncio.run(main())
"""
SENDER: Final = f"""{LAYER}
for line in sys.stdin:
    asyncio.run(layer.send("jobs", dict(text=line.strip())))
os._exit(0)
"""
EMITTER: Final = """
import asyncio, json, sys, socketio
from causalcast.web.socketio import AsyncBusManager

async def main():
    server = socketio.AsyncServer(async_mode="asgi", client_manager=AsyncBusManager(**json.loads(sys.argv[1])))
    await server.manager.connect("the visitor", "/")
    await server.emit("line", "hello", room="empty")
    print("served", flush=True)

asyncio.run(main())
"""


class Project(logging.Handler):
    """A Django project with the channel layer, and what its programs have seen."""

    def __init__(self, folder: Path, port: int) -> None:
        super().__init__(logging.WARNING)
        self.folder = folder
        self.port = port
        self.config: dict[str, Any] = {"folder": folder / "run", "listen": f"127.0.0.1:{port}"}
        """The manual's settings for one machine."""
        self.history = History(lambda: 0)
        self.waits: dict[str, float] = {}
        self.warnings: list[str] = []
        self.got = defaultdict[str, list[str]](list)
        self.costs: dict[str, float] = {}

    @override
    def emit(self, record: logging.LogRecord) -> None:
        """Keep a warning."""
        self.warnings.append(record.getMessage())

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Record how long the block takes, and the error with which it ends."""
        began = time.monotonic()
        try:
            yield
        except (causalcast.CausalcastError, TimeoutError) as error:
            self.history.raised(name, error)
        self.waits[f"{name} takes"] = max(time.monotonic() - began, self.waits.get(f"{name} takes", 0))

    def layer(self, process: int = 0) -> Any:
        """Return the layer of one process. The others differ in an option, so that each gets its own member."""
        from causalcast.web.channels import BusChannelLayer  # noqa: PLC0415 - the other trials need no Django

        options: dict[str, Any] = self.config | ({"keep_alive": 100 + process} if process else {})
        return BusChannelLayer(**options)

    @contextlib.contextmanager
    def process(self, program: str) -> Iterator[SyncChild]:
        """Run a program that has the project's settings, and kill it at the end of the block."""
        line = [sys.executable, "-c", program, str(self.config["folder"]), self.config["listen"]]
        with running(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
            yield child

    def as_a_container(self) -> None:
        """Take the manual's settings for containers. The task queue's worker is listed, and has no bus yet."""
        secret = self.folder / "secret"
        secret.touch(0o600)
        secret.write_text(secrets.token_hex(32))
        self.config |= {"join": [f"127.0.0.1:{self.port + each}" for each in (0, WORKERS + 1)], "secret_file": secret}


def _visitor(layer: Any, *, is_tidy: bool = True) -> Any:
    """Return a test client of a consumer that joins `ROOM`, and passes its messages on."""
    import django  # noqa: PLC0415 - the other trials need no Django
    from asgiref.testing import ApplicationCommunicator  # noqa: PLC0415
    from channels.generic.websocket import AsyncWebsocketConsumer  # noqa: PLC0415
    from channels.layers import channel_layers  # noqa: PLC0415
    from django.conf import settings  # noqa: PLC0415

    if not settings.configured:
        settings.configure(CHANNEL_LAYERS={})
        django.setup()
    channel_layers.set(str(id(layer)), layer)

    class Chat(AsyncWebsocketConsumer):  # type: ignore[misc] # the library has no types
        channel_layer_alias = str(id(layer))

        async def connect(self) -> None:
            await self.channel_layer.group_add(ROOM, self.channel_name)
            await self.accept()

        async def disconnect(self, _: int) -> None:
            if is_tidy:
                await self.channel_layer.group_discard(ROOM, self.channel_name)

        async def line(self, event: dict[str, str]) -> None:
            await self.send(event["text"])

    return ApplicationCommunicator(Chat.as_asgi(), {"type": "websocket", "path": "/"})  # type: ignore[no-untyped-call]


async def _connect(visitor: Any, **limit: float) -> None:
    await visitor.send_input({"type": "websocket.connect"})
    await visitor.receive_output(**limit)


async def _leave(visitor: Any) -> None:
    await visitor.send_input({"type": "websocket.disconnect", "code": 1000})
    await visitor.wait(PATIENCE_S)


async def first_test(project: Project) -> None:
    """The first test of a suite opens a socket, and gets a line. Channels gives each step a second."""
    layer = project.layer()
    visitor = _visitor(layer)
    with project.step("the test"):
        await _connect(visitor)
        await layer.group_send(ROOM, {"type": "line", "text": "hello"})
        project.got["the visitor"].append((await visitor.receive_output())["text"])
        await _leave(visitor)


async def lone_shutdown(project: Project) -> None:
    """The only container runs a `WorkerBus` in its lifespan, serves a visitor, and is stopped."""
    project.as_a_container()
    async with _lifespan(project) as bus, bus.subscribe(ROOM) as messages:
        await bus.publish(ROOM, b"hello")
        project.got["the visitor"].append((await anext(messages)).payload.decode())


async def shutdown_after_a_job(project: Project) -> None:
    """The only worker answers a job, which then ends by `os._exit` as with RQ. Then the worker is stopped."""
    async with _lifespan(project) as bus, bus.subscribe(ROOM) as messages:
        with SyncChild([sys.executable, "-c", JOB, str(project.config["folder"]), project.config["listen"]]) as job:
            project.got["the visitor"].append((await anext(messages)).payload.decode())
            await bus.publish(ROOM, b"thanks")
            await asyncio.to_thread(job.wait, PATIENCE_S)


@contextlib.asynccontextmanager
async def _lifespan(project: Project) -> AsyncIterator[causalcast.WorkerBus]:
    bus = causalcast.WorkerBus(**project.config)
    async with asyncio.timeout(PATIENCE_S):
        await bus.__aenter__()
        yield bus
    with project.step("the shutdown"):
        await bus.__aexit__(None, None, None)


async def task(project: Project) -> None:
    """A task that only sends tells the visitors of several workers of its progress."""
    visitors = [_visitor(project.layer(process)) for process in range(WORKERS)]
    for visitor in visitors:
        await _connect(visitor, timeout=PATIENCE_S)
    layer = project.layer(WORKERS)

    async def send(text: str) -> None:
        await layer.group_send(ROOM, {"type": "line", "text": text})
        for number, visitor in enumerate(visitors):
            project.got[f"visitor {number}"].append((await visitor.receive_output(PATIENCE_S))["text"])

    await send("begun")
    with _counting_writes() as writes, project.step("the task"):
        for number in range(MESSAGES):
            await send(f"step {number}")
    project.costs["writes for a message"] = len(writes) / MESSAGES
    del project.waits["the task takes"]  # it measures the machine


async def task_without_a_server(project: Project) -> None:
    """A task sends while no server runs. Its log must say that nobody has got the message."""
    with project.step("the task"):
        await project.layer().group_send(ROOM, {"type": "line", "text": "done"})


async def visitors_leave(project: Project) -> None:
    """Visitors come and go whose consumer omits `group_discard`. Then messages are sent to the one that stays."""
    layer = project.layer()
    staying = _visitor(layer)
    await _connect(staying, timeout=PATIENCE_S)
    for _ in range(VISITS):
        visitor = _visitor(layer, is_tidy=False)
        await _connect(visitor, timeout=PATIENCE_S)
        await _leave(visitor)
    for number in range(MESSAGES):
        await layer.group_send(ROOM, {"type": "line", "text": f"line {number}"})
        project.got["the visitor"].append((await staying.receive_output(PATIENCE_S))["text"])
    project.costs["objects that remain"] = count_objects([layer])


async def burst_of_emits(project: Project) -> None:
    """A Socket.IO server gathers many emits, and must still serve its client without a gap."""
    import socketio  # noqa: PLC0415 - the other trials need no Socket.IO

    from causalcast.web.socketio import AsyncBusManager  # noqa: PLC0415

    packets: asyncio.Queue[Any] = asyncio.Queue()
    server = socketio.AsyncServer(async_mode="asgi", client_manager=AsyncBusManager(**project.config))
    server._send_eio_packet = lambda _, packet: packets.put(packet)
    server.manager.initialize()
    await server.manager.connect("the visitor", "/")
    await asyncio.gather(*(server.emit("line", number, room="empty") for number in range(BURST)))
    await AsyncBusManager(**project.config, write_only=True).emit("line", "done")
    project.got["the visitor"].append((await asyncio.wait_for(packets.get(), PATIENCE_S)).data)
    project.costs["gaps"] = server.manager.status().gaps


async def lone_shutdown_after_an_emit(project: Project) -> None:
    """The only container runs a Socket.IO server, which serves a visitor and exits."""
    project.as_a_container()
    line = [sys.executable, "-c", EMITTER, json.dumps(project.config, default=str)]
    with running(line, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as server:
        project.got["the supervisor"].append(await _next_line(server))
        with project.step("the shutdown"):
            await asyncio.to_thread(server.wait)


async def _next_line(child: SyncChild) -> str:
    assert child.stdout is not None
    return str(await asyncio.wait_for(asyncio.to_thread(child.stdout.readline), PATIENCE_S)).strip()


async def job_for_a_paused_worker(project: Project) -> None:
    """A task sends a job just before the only worker resumes, and ends by `os._exit` as with RQ."""
    with project.process(WORKER) as worker, project.process(SENDER) as sender:
        assert sender.stdin is not None
        await _next_line(worker)
        print("before the pause", file=sender.stdin, flush=True)
        project.got["the worker"].append(await _next_line(worker))
        worker.send_signal(signal.SIGSTOP)
        await asyncio.sleep(PAUSE_S)
        print("during the pause", file=sender.stdin)
        sender.stdin.close()
        await asyncio.sleep(1)
        worker.send_signal(signal.SIGCONT)
        project.got["the worker"].append(await _next_line(worker))


async def worker_forks(project: Project) -> None:
    """A job starts children and terminates them. Its worker must go on, and then die of its own SIGTERM."""
    layer = project.layer()
    with project.process(WORKER) as worker:
        await _next_line(worker)
        for job in ({"text": "forked", "forks": 20}, {"text": "still running"}):
            await layer.send("jobs", job)
            project.got["the worker"].append(await _next_line(worker))
        worker.terminate()
        project.got["the supervisor"].append(f"status {await asyncio.to_thread(worker.wait)}")


async def layer_for_each_test(project: Project) -> None:
    """Each test makes a layer that it does not close, and expects its jobs within the second that Channels gives."""
    for test in range(3):
        layer = project.layer()
        await layer.new_channel()
        for number in range(4):
            await layer.send("jobs", {"text": f"job {number} of test {test}"})
            project.got["the tests"].append((await asyncio.wait_for(layer.receive("jobs"), 1))["text"])
        del layer
        gc.collect()


async def poll_after_a_burst(project: Project) -> None:
    """A thread publishes a burst, and polls for it with a timeout of 0. A switch of threads can make a poll fail."""
    successes = 0
    with causalcast.SyncBus(causalcast.WorkerBus(**project.config)) as bus, bus.subscribe(ROOM) as messages:
        for _ in range(VISITS):
            for _ in range(MESSAGES):
                bus.publish(ROOM, b"line")
            left = MESSAGES
            with contextlib.suppress(TimeoutError):
                messages.receive(timeout=0)
                successes += 1
                left -= 1
            for _ in range(left):
                messages.receive(timeout=PATIENCE_S)
    if successes > VISITS / 2:
        project.got["the thread"].append("most polls succeed")


@contextlib.contextmanager
def _counting_writes() -> Iterator[list[None]]:
    """Give a list that gets an entry for each write to a TCP socket, in any thread."""
    writes: list[None] = []

    def counted(method: Callable[..., int]) -> Callable[..., int]:
        def write(connection: socket.socket, *arguments: object) -> int:
            if connection.family != socket.AF_UNIX:  # by which threads wake each other
                writes.append(None)
            return method(connection, *arguments)

        return write

    with patch.multiple(socket.socket, send=counted(socket.socket.send), sendmsg=counted(socket.socket.sendmsg)):
        yield writes


PROGRAMS: Final = {
    each.__name__: each
    for each in (
        first_test,
        lone_shutdown,
        shutdown_after_a_job,
        task,
        task_without_a_server,
        visitors_leave,
        burst_of_emits,
        lone_shutdown_after_an_emit,
        job_for_a_paused_worker,
        worker_forks,
        layer_for_each_test,
        poll_after_a_burst,
    )
}


def play(name: str) -> Outcome:
    """Run one of the `PROGRAMS`. Its members run on, so this process must end afterwards."""
    began = time.process_time()
    failures = {}
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        project = Project(Path(folder), free_range(WORKERS + 2).start)
        logger = logging.getLogger("causalcast")
        logger.handlers = [project]
        logger.propagate = False
        try:
            asyncio.new_event_loop().run_until_complete(PROGRAMS[name](project))
        except (causalcast.CausalcastError, TimeoutError) as error:
            failures["exception"] = repr(error)
    phrase = "the log has a warning"
    return Outcome(
        failures,
        messages={text: repr(text) for texts in project.got.values() for text in texts},
        got=project.got,
        settled=project.got,
        errors=project.history.errors,
        waits=project.waits,
        told={phrase: project.warnings[0]} if project.warnings else {},
        untold=[phrase] if not project.warnings and not project.got else [],
        costs=project.costs,
        cpu_s=time.process_time() - began,
    )
