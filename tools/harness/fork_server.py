"""A fork server spares the tests' child processes the import of causalcast, which takes longer than most of them run.

Within `serving`, `subprocess.Popen` forks our command and the project's own helper programs from a server that has
imported it. The result is a true child of the caller, with its own pipes, folder, environment and exit status.
Everything else starts afresh: examples, other programs, a command behind a shell, and a process with another value for
a variable that Python reads at its start, such as `AFRESH`. So does everything outside Linux, and until a server is up.
"""

import contextlib
import ctypes
import gc
import importlib
import inspect
import os
import pickle
import runpy
import select
import socket
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[2]
COMMAND: Final = str(Path(sys.executable).with_name("causalcast"))
AFRESH: Final = {"PYTHON_STARTS_AFRESH": "1"}
"""Variables for a process whose start or whose memory is the subject of a test."""
SERVERS: Final = 3
"""They take turns. A fork has its server's hash seed, and the members of a group should differ in that."""
LONGEST_ORDER: Final = 1 << 16
_IMPORTED: Final = (
    *("causalcast.cli.members.admin", "causalcast.cli.members.node"),
    *("causalcast.cli.store.command", "causalcast.cli.store.migration"),
    *("causalcast.store.server.server", "causalcast.runtime.metrics", "uvloop"),
    *(f"causalcast.runtime.hosts.{name}" for name in ("fixed.host", "locamu.host", "overlay.host", "vcube.host")),
    *("typer._adapters", "pydantic.type_adapter", "encodings.idna"),
)
"""None of them starts a thread."""
_READ_AT_START: Final = ("PYTHON", "CAUSALCAST_PURE", "LANG", "LC_", "LD_", "TZ")
_OUR_MODULES: Final = ("causalcast", "chaos", "demo", "tests")
_OUR_COMMAND: Final = "from causalcast.cli import main; main()"
_SPECIAL: Final = ("executable", "preexec_fn", "pass_fds", "shell", "gid", "gids", "uid", "start_new_session")
_PIPES: Final = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
_PR_SET_CHILD_SUBREAPER: Final = 36


class _Order(NamedTuple):
    words: list[str]
    """What would follow `python`."""
    folder: str
    environment: dict[str, str]


class _Servers:
    """The servers of one process, which start at its first order."""

    def __init__(self, ending: contextlib.ExitStack) -> None:
        self._ending = ending
        self._owner = os.getpid()
        self._environment = dict(os.environ)
        self._lock = threading.Lock()
        self._free: deque[socket.socket] = deque()
        self._prctl = ctypes.CDLL(None).prctl

    def fork(self, order: _Order, streams: list[int]) -> int | None:
        """Return the ID of a new child, or `None` if it has to start afresh."""
        message = pickle.dumps(tuple(order))
        if os.getpid() != self._owner or len(message) > LONGEST_ORDER or any(map(os.isatty, streams)):
            return None
        if _start_of(order.environment) != _start_of(self._environment) or not _is_ours(order):
            return None
        with self._lock:
            self._free = self._free or deque(self._start() for _ in range(SERVERS))
            ready = select.poll()
            ready.register(self._free[0], select.POLLIN)
            if not ready.poll(0):
                return None
            # The server forks twice, and Linux gives the orphan to the nearest ancestor that asks for orphans.
            if self._prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
                return None
            server = self._free.popleft()  # one that is interrupted is not used again
            try:
                _receive(server)
                socket.send_fds(server, [message], streams)
                child = int(_receive(server))
                server.recv(1, socket.MSG_PEEK)  # it is ready again once the child is ours
            finally:
                self._prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
            self._free.append(server)
        return child

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        # Python's standard streams remember whether they can seek, and those of pipes suit files too.
        pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with theirs:
            line = [sys.executable, "-m", __name__, str(theirs.fileno())]
            process = subprocess.Popen(line, cwd=ROOT, env=self._environment, pass_fds=[theirs.fileno()], **pipes)
        self._ending.enter_context(process)
        self._ending.callback(process.kill)
        return self._ending.enter_context(ours)


def _receive(server: socket.socket) -> bytes:
    if not (message := server.recv(64)):
        raise ChildProcessError("a fork server has ended")
    return message


def _start_of(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if name.startswith(_READ_AT_START)}


def _is_ours(order: _Order) -> bool:
    if not os.path.isdir(order.folder) or os.path.isdir(os.path.join(order.folder, "causalcast")):
        return False
    match order.words:
        case ["-m", module, *_]:
            return module.partition(".")[0] in _OUR_MODULES
        case ["-c", program, *_]:
            return program.endswith(_OUR_COMMAND) and "sys.modules" not in program
        case [script, *_]:
            return script == COMMAND or Path(script).is_relative_to(ROOT / "tests")
    return False


def _order_of(given: dict[str, Any]) -> _Order | None:
    """Return the order for the arguments of `Popen._execute_child`, if they ask for Python and nothing special."""
    if any(given[name] for name in _SPECIAL) or max(given["umask"], given["process_group"]) >= 0:
        return None
    if not isinstance(given["args"], list | tuple):
        return None
    program, *words = map(os.fsdecode, given["args"])
    if program not in (sys.executable, COMMAND):
        return None
    variables = os.environ if given["env"] is None else given["env"]
    environment = {os.fsdecode(name): os.fsdecode(value) for name, value in variables.items()}
    return _Order([program] * (program == COMMAND) + words, os.path.abspath(given["cwd"] or "."), environment)


@contextlib.contextmanager
def serving() -> Iterator[None]:
    """Within this block, child processes are forked where that makes no difference to them."""
    if sys.platform != "linux":
        yield
        return
    popen: Any = subprocess.Popen
    afresh = popen._execute_child
    signature = inspect.signature(afresh)

    def execute(process: Any, *arguments: Any) -> None:
        given = signature.bind(process, *arguments).arguments
        ends = (given["p2cread"], given["c2pwrite"], given["errwrite"])
        streams = [number if end < 0 else end for number, end in enumerate(ends)]
        if (order := _order_of(given)) and (child := servers.fork(order, streams)):
            process.pid = child
            process._child_created = True
            process._close_pipe_fds(*(given[name] for name in _PIPES))
        else:
            afresh(process, *arguments)

    with contextlib.ExitStack() as ending:
        servers = _Servers(ending)
        ending.callback(setattr, popen, "_execute_child", afresh)
        popen._execute_child = execute
        yield


def _serve(caller: socket.socket) -> _Order:
    """Take orders until the caller is gone. Only a new child returns, with its order."""
    gc.disable()
    for name in _IMPORTED:
        with contextlib.suppress(Exception):  # a child that needs the module says what is wrong
            importlib.import_module(name)
    gc.freeze()
    gc.enable()
    while True:
        caller.send(b"ready")
        message, streams, *_ = socket.recv_fds(caller, LONGEST_ORDER, 3)
        if not message:
            sys.exit()
        if not (parent := os.fork()):
            if child := os.fork():
                caller.send(b"%d" % child)
                os._exit(0)
            caller.close()
            for number, stream in enumerate(streams):
                os.dup2(stream, number)
                os.close(stream)
            return _Order(*pickle.loads(message))
        for stream in streams:
            os.close(stream)
        os.waitpid(parent, 0)


def _run(order: _Order) -> None:
    """Do what `python` would do with the order's words."""
    os.chdir(order.folder)
    os.environ.clear()
    os.environ.update(order.environment)
    match order.words:
        case ["-m", module, *arguments]:
            sys.argv[:] = ["-m", *arguments]
            sys.path[0] = os.getcwd()
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", program, *arguments]:
            sys.argv[:] = ["-c", *arguments]
            sys.path[0] = ""
            main = ModuleType("__main__")
            sys.modules["__main__"] = main
            exec(program, vars(main))
        case words:
            sys.argv[:] = words
            sys.path[0] = os.path.dirname(words[0])
            runpy.run_path(words[0], run_name="__main__")


if __name__ == "__main__":
    _run(_serve(socket.socket(fileno=int(sys.argv[1]))))
