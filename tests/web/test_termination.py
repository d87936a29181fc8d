"""The channel layer's handler of SIGTERM, beside forks, event loops and the program's own handlers."""

import signal
import subprocess
import sys

import pytest

from harness.ports import HOST, free_range
from harness.processes import running


@pytest.fixture
def config(tmp_path):
    return {"folder": str(tmp_path), "listen": f"{HOST}:{free_range(4)[0]}"}


FORKING_WORKER = """
import os, signal, sys

folder, listen, moment = sys.argv[1:]
if moment == "during the fork":  # before the hooks of the layer
    os.register_at_fork(after_in_child=lambda: signal.raise_signal(signal.SIGTERM))

import asyncio
from causalcast.web.channels import BusChannelLayer

layer = BusChannelLayer(folder, listen=listen)
asyncio.run(layer.send("mail", {"n": 0}))
asyncio.run(layer.receive("mail"))
if (child := os.fork()) == 0:
    # A handler would not run during a long call into C.
    if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.raise_signal(signal.SIGTERM)
    os._exit(0)
assert os.waitpid(child, 0)[1] == signal.SIGTERM
assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [])
asyncio.run(layer.close())
"""


@pytest.mark.parametrize("moment", ["during the fork", "later"])
def test_sigterm_ends_a_forked_child_at_once_and_spares_its_worker(config, moment):
    line = [sys.executable, "-c", FORKING_WORKER, config["folder"], config["listen"], moment]
    with running(line) as worker:
        assert worker.wait(60) == 0


MANY_LOOPS = """
import asyncio, os, signal, sys, threading
from causalcast.web.channels import BusChannelLayer

async def handle_signals():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print)

layer = BusChannelLayer(sys.argv[1], listen=sys.argv[2])
for _ in range(5):
    asyncio.run(handle_signals())
    asyncio.run(layer.send("mail", {}))
    asyncio.run(layer.receive("mail"))
assert sum("SIGTERM" in each.name for each in threading.enumerate()) == 1
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # as if a long call kept the handler from running
os.kill(os.getpid(), signal.SIGTERM)
threading.Event().wait()
"""


def test_event_loops_that_handle_sigterm_in_turn_leave_one_thread_that_watches(config):
    line = [sys.executable, "-c", MANY_LOOPS, config["folder"], config["listen"]]
    assert subprocess.run(line, timeout=120, check=False).returncode == -signal.SIGTERM


TEMPORARY_HANDLER = """
import asyncio, os, signal, sys, threading, time
from causalcast.web.channels import BusChannelLayer

layer = BusChannelLayer(sys.argv[1], listen=sys.argv[2])
asyncio.run(layer.send("mail", {}))
asyncio.run(layer.receive("mail"))
for _ in range(20):
    stopping = threading.Event()
    former = signal.signal(signal.SIGTERM, signal.SIG_IGN if sys.argv[3] == "ignores" else lambda *_: stopping.set())
    signal.raise_signal(signal.SIGTERM)
    signal.signal(signal.SIGTERM, former)
    assert stopping.is_set() == (sys.argv[3] == "handles")
time.sleep(3)
print("cleaned up", flush=True)
os.kill(os.getpid(), signal.SIGTERM)
time.sleep(100)
"""


@pytest.mark.parametrize("program", ["handles", "ignores"])
def test_a_signal_that_the_program_has_taken_does_not_end_it_once_it_restores_the_former_handler(config, program):
    line = [sys.executable, "-c", TEMPORARY_HANDLER, config["folder"], config["listen"], program]
    done = subprocess.run(line, timeout=120, check=False, capture_output=True, text=True)
    assert (done.stdout, done.returncode) == ("cleaned up\n", -signal.SIGTERM), done.stderr


BLOCKED_WORKER = """
import asyncio, faulthandler, os, signal, socket, sqlite3, sys, threading, time
from causalcast import datatypes
from causalcast.web.channels import BusChannelLayer

folder, listen, neighbour, scratch = sys.argv[1:]
if neighbour == "a default timeout":
    socket.setdefaulttimeout(0.5)
if neighbour == "a handler in C":
    faulthandler.register(signal.SIGTERM, sys.stdout, chain=True)
layer = BusChannelLayer(folder, listen=listen)
asyncio.run(layer.send("mail", {}))
asyncio.run(layer.receive("mail"))
if neighbour == "a replica":
    datatypes.SyncReplica(datatypes.worker(scratch + "/replica")).__enter__()
if neighbour == "a child with a handler in C":
    if (child := os.fork()) == 0:
        faulthandler.register(signal.SIGTERM, sys.stdout, chain=True)
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == signal.SIGTERM
holder, waiter = (sqlite3.connect(scratch + "/db", timeout=600) for _ in range(2))
holder.execute("begin exclusive")
threading.Timer(1, os.kill, (os.getpid(), signal.SIGTERM)).start()
waiter.execute("begin exclusive")
"""


@pytest.mark.parametrize(
    "neighbour", ["none", "a default timeout", "a replica", "a handler in C", "a child with a handler in C"]
)
def test_sigterm_ends_a_worker_in_a_blocking_call_beside_other_users_of_signals(config, tmp_path, neighbour):
    line = [sys.executable, "-c", BLOCKED_WORKER, config["folder"], config["listen"], neighbour, tmp_path]
    done = subprocess.run(line, timeout=60, check=False, capture_output=True, text=True)
    assert done.returncode == -signal.SIGTERM, done.stderr
    assert "Traceback" not in done.stderr
    assert ("most recent call first" in done.stdout) == ("a handler in C" in neighbour)
