"""A chat on each back end, under real servers with three workers, one of which is killed while visitors talk."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from conformance.web_servers import PATIENCE_S, Server, until
from harness.ports import HOST
from harness.processes import ROOT
from tests.browser import chromium

PROGRAMS = Path(__file__).with_name("programs")
CLIENT = ROOT / "build/node/node_modules/socket.io-client/dist/socket.io.min.js"
SERVERS = {
    "uvicorn": "uvicorn CHAT:app --host {host} --port {port} --workers 3 --timeout-worker-healthcheck 60",
    "gunicorn --preload": "gunicorn CHAT:app --bind {host}:{port} --workers 3 --preload --timeout 120 "
    "--worker-class uvicorn.workers.UvicornWorker --no-control-socket",
}
LINES = 30

pytestmark = pytest.mark.timeout(900)


class PythonVisitors:
    """Visitors that speak the protocol themselves. Each has a number, and a list of all that it has heard."""

    def __init__(self, kind: str, port: int, exits: contextlib.ExitStack) -> None:
        self._is_socketio = kind == "socketio"
        self._url = f"ws://{HOST}:{port}/socket.io/?EIO=4&transport=websocket"
        self._exits = exits
        self._sockets = []
        self._heard = []

    def add(self) -> None:
        self._sockets.append(self._exits.enter_context(connect(self._url, open_timeout=PATIENCE_S, proxy=None)))
        self._heard.append([])
        threading.Thread(target=self._read, args=(self._sockets[-1], self._heard[-1]), daemon=True).start()

    def _read(self, socket, heard) -> None:
        with contextlib.suppress(ConnectionClosed):
            for text in socket:
                if not self._is_socketio:
                    heard.append(text)
                elif text.startswith("42"):
                    heard.append(json.loads(text[2:])[1])
                elif text[0] in "02":  # the server's greeting, or its ping
                    socket.send("40" if text[0] == "0" else "3")

    def say(self, number: int, text: str) -> None:
        self._sockets[number].send("42" + json.dumps(["say", text]) if self._is_socketio else text)

    def heard(self) -> list[list[str]]:
        return [list(each) for each in self._heard]


class BrowserVisitors:
    """The same in Chromium, with its WebSocket or with Socket.IO's own client."""

    def __init__(self, kind: str, port: int, exits: contextlib.ExitStack) -> None:
        self._browser = exits.enter_context(chromium())
        self._browser.get(f"http://{HOST}:{port}/nothing")
        self._browser.execute_script("window.heard = []; window.say = [];")
        if kind == "socketio":
            self._browser.execute_script(CLIENT.read_text(encoding="utf-8") + "\n")
            self._connect = f"""
                const options = {{transports: ["websocket"], forceNew: true, reconnection: false}};
                const socket = io("ws://{HOST}:{port}", options);
                socket.on("said", text => lines.push(text));
                say.push(text => socket.emit("say", text));"""
        else:
            self._connect = f"""
                const socket = new WebSocket("ws://{HOST}:{port}/");
                socket.onmessage = event => lines.push(event.data);
                say.push(text => socket.send(text));"""

    def add(self) -> None:
        self._browser.execute_script(f"const lines = []; heard.push(lines); {self._connect}")

    def say(self, number: int, text: str) -> None:
        self._browser.execute_script("say[arguments[0]](arguments[1])", number, text)

    def heard(self) -> list[list[str]]:
        return self._browser.execute_script("return heard")


def one_at_each_worker(visitors, dead: int = 0) -> dict[int, int]:
    """Add visitors until three living workers have one. Return a visitor's number for each worker's process id."""
    for _ in range(40):
        for _ in range(6):
            visitors.add()
        until(lambda: all(visitors.heard()))
        found = {int(lines[0].split()[1]): number for number, lines in enumerate(visitors.heard())}
        found.pop(dead, None)
        if len(found) == 3:
            return found
    raise AssertionError(f"only the workers {found} have taken a visitor")


@pytest.mark.parametrize("kind", ["channels", "socketio"])
@pytest.mark.parametrize(
    ("command", "visiting"), [("uvicorn", BrowserVisitors), ("gunicorn --preload", PythonVisitors)]
)
def test_visitors_of_the_other_workers_lose_nothing_when_one_is_killed(kind, command, visiting, tmp_path):
    server = Server(tmp_path, SERVERS[command].replace("CHAT", f"{kind}_chat"))
    program = shutil.copy(PROGRAMS / f"{kind}_chat.py", tmp_path / "app")
    with contextlib.ExitStack() as exits:
        exits.callback(server.kill)
        server.start()
        until(lambda: server.log.count("Application startup complete") >= 3)
        visitors = visiting(kind, server.port, exits)
        (victim, _), *others = one_at_each_worker(visitors).items()
        speakers = [number for _, number in others]
        for line in range(LINES):
            for speaker in speakers:
                visitors.say(speaker, f"{speaker} says {line}")
            if line == LINES // 3:
                os.kill(victim, signal.SIGKILL)
        until(lambda: all(len(visitors.heard()[each]) == 1 + 2 * LINES for each in speakers))
        for listener in speakers:
            for speaker in speakers:
                lines = [text for text in visitors.heard()[listener] if text.startswith(f"{speaker} says")]
                assert lines == [f"{speaker} says {line}" for line in range(LINES)]

        until(lambda: server.log.count("Application startup complete") >= 4)
        everyone = one_at_each_worker(visitors, victim).values()
        due = [f"{number} is back" for number in everyone]
        for number, text in zip(everyone, due, strict=True):
            visitors.say(number, text)
        environment = os.environ | {"DATA": str(tmp_path / "data"), "LISTEN": server.listen}
        subprocess.run([sys.executable, program, "script"], env=environment, check=True, timeout=PATIENCE_S)
        due.append("script")
        if kind == "channels":
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            assert direct.open(f"http://{HOST}:{server.port}/announce/view", timeout=PATIENCE_S).read() == b"sent"
            due.append("view")
        until(lambda: all(sorted(visitors.heard()[each][-len(due) :]) == sorted(due) for each in everyone))
        assert "Traceback" not in server.log
        assert "missed messages" not in server.log
