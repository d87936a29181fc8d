"""The back ends under gevent and eventlet: they work with monkey patching, and leave the rest of the process alone."""

import contextlib
import os
import subprocess
import sys
import urllib.request

import pytest
from websockets.exceptions import WebSocketException

from conformance.test_chats import PROGRAMS, PythonVisitors
from conformance.web_servers import PATIENCE_S, until
from harness.ports import HOST, free_port, free_range
from harness.processes import SyncChild

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
LINES = 40

pytestmark = [pytest.mark.timeout(600), pytest.mark.parametrize("library", PATCHES)]


def answers(port: int) -> bool:
    with contextlib.suppress(OSError):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return direct.open(f"http://{HOST}:{port}/", timeout=PATIENCE_S).read() == b"alive"
    return False


def serve(exits, folder, listen, *arguments) -> int:
    """Start a server, and return its port."""
    port = free_port()
    log = exits.enter_context((folder / "log").open("ab"))
    line = [sys.executable, PROGRAMS / "flask_chat.py", *arguments, str(port)]
    server = SyncChild(line, env=os.environ | {"DATA": str(folder), "LISTEN": listen}, stderr=log)
    exits.callback(server.end)
    until(lambda: answers(port))
    return port


def test_two_patched_servers_and_a_script_reach_all_visitors(library, tmp_path):
    listen = f"{HOST}:{free_range(4)[0]}"
    with contextlib.ExitStack() as exits:
        ports = [serve(exits, tmp_path, listen, library, "patched") for _ in range(2)]
        sides = [PythonVisitors("socketio", port, exits) for port in ports]
        for side in sides:
            side.add()
        until(lambda: all(side.heard() == [["welcome"]] for side in sides))
        for line in range(LINES):
            for number, side in enumerate(sides):
                side.say(0, f"{number} says {line}")
        emit = f"BusManager({str(tmp_path)!r}, listen={listen!r}, write_only=True).emit('said', 'script')"
        script = f"{PATCHES[library]}; from causalcast.web.socketio import BusManager; {emit}"
        subprocess.run([sys.executable, "-c", script], check=True, timeout=PATIENCE_S)
        due = ["welcome", "script", *(f"{number} says {line}" for number in range(2) for line in range(LINES))]
        until(lambda: all(sorted(side.heard()[0]) == sorted(due) for side in sides))
        assert "Traceback" not in (tmp_path / "log").read_text()


def test_a_server_without_patching_refuses_each_visitor_and_does_not_hang(library, tmp_path):
    with contextlib.ExitStack() as exits:
        port = serve(exits, tmp_path, f"{HOST}:{free_range(1)[0]}", library, "unpatched")
        for count in (1, 2):
            with contextlib.suppress(WebSocketException):
                PythonVisitors("socketio", port, exits).add()
            until(lambda count=count: (tmp_path / "log").read_text().count("RuntimeError: the bus would hang") >= count)
        assert answers(port)


@pytest.mark.parametrize(
    "call",
    [
        "BusManager(**where, write_only=True).emit('said', '')",
        "async_to_sync(layer.send)('own', dict(n=1)); assert async_to_sync(layer.receive)('own') == dict(n=1)",
    ],
    ids=["manager", "layer"],
)
def test_a_patched_process_keeps_asyncio_and_djangos_orm(library, call, tmp_path):
    script = f"""{PATCHES[library]}
import asyncio, threading, time
from asgiref.sync import async_to_sync
from django.conf import settings
from django.db import connection
from causalcast.web.channels import BusChannelLayer
from causalcast.web.socketio import BusManager
settings.configure(DATABASES=dict(default=dict(ENGINE="django.db.backends.sqlite3", NAME=":memory:")))
where = dict(folder={str(tmp_path)!r}, listen="{HOST}:{free_range(1)[0]}")
layer = BusChannelLayer(**where)

async def blocking():
    task = asyncio.current_task()
    time.sleep(0.6)  # the bus runs while this task is the current one
    assert asyncio.current_task() is task
    return await asyncio.sleep(0.05, "worked")

def view():
    {call}
    connection.cursor().execute("select 1")
    print(asyncio.run(blocking()))

for _ in range(2):
    view()
    thread = threading.Thread(target=view)
    thread.start()
    thread.join()
async_to_sync(layer.close)()
"""
    done = subprocess.run([sys.executable, "-c", script], check=False, timeout=PATIENCE_S, capture_output=True)
    assert b"Traceback" not in done.stderr
    assert done.returncode == 0
    assert done.stdout.split() == [b"worked"] * 4


WRAPPERS = {
    "replica": "datatypes.SyncReplica(datatypes.worker(FOLDER, listen=LISTEN))",
    "bus": "causalcast.SyncBus(causalcast.WorkerBus(FOLDER, listen=LISTEN))",
    "group": "causalcast.SyncGroup(causalcast.open('a', listen=LISTEN))",
}


def run_beside(wrapper, library, folder, **environment):
    script = f"""{PATCHES[library]}
import asyncio, causalcast
from causalcast import datatypes
FOLDER, LISTEN = {str(folder)!r}, "{HOST}:{free_range(1)[0]}"
with {WRAPPERS[wrapper]}:
    print(asyncio.run(asyncio.sleep(0.3, "worked")))
"""
    options = {"env": os.environ | environment, "timeout": PATIENCE_S, "capture_output": True, "text": True}
    return subprocess.run([sys.executable, "-c", script], check=False, **options)


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_each_blocking_wrapper_hides_its_loop_and_refuses_only_eventlets_asyncio_hub(library, wrapper, tmp_path):
    assert run_beside(wrapper, library, tmp_path).stdout == "worked\n"
    done = run_beside(wrapper, library, tmp_path, EVENTLET_HUB="asyncio")
    assert ("eventlet's asyncio hub" in done.stderr) == (done.returncode != 0) == (library == "eventlet")
