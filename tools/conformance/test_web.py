"""The web examples under real uvicorn and gunicorn count every increment that they acknowledge.

Clients increment all the time while workers are recycled, reloaded, scaled and killed. A request that gets no answer
may count or not, so the total lies between the acknowledged and the sent ones. Few are unanswered, and the tests print
how many.
"""

import contextlib
import http.client
import json
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from http.cookies import SimpleCookie

import pytest

from causalcast import datatypes
from conformance.web_servers import PATIENCE_S, Server, until
from harness.ports import HOST, free_port
from tests.effort import examples

RECYCLED = examples(gate=6, full=20)
RELOADS = examples(gate=2, full=3)
"""Each new worker imports its framework, which is most of the time that these tests take."""

pytestmark = pytest.mark.timeout(1800)


class Client(threading.Thread):
    """It increments at one server, one request at a time."""

    def __init__(self, server: Server) -> None:
        super().__init__(daemon=True)
        self.sent = self.acknowledged = 0
        self.faults: list[str] = []
        self.stop = threading.Event()
        self._server = server

    def run(self) -> None:
        while not self.stop.wait(0.02):
            with (
                contextlib.suppress(OSError, http.client.HTTPException),
                contextlib.closing(self._server.connect()) as to,
            ):
                self.sent += 1
                to.request("POST", "/visits")
                answer = to.getresponse()
                answer.read()
                if (
                    answer.status in (200, 202)
                    and 0 < len(SimpleCookie(answer.headers["Set-Cookie"])["seen"].value) < 4000
                ):
                    self.acknowledged += 1
                else:
                    self.faults.append(f"{answer.status} {answer.headers}")


@pytest.fixture
def servers(tmp_path):
    made = []

    def servers(*commands: str) -> list[Server]:
        made.extend(Server(tmp_path / str(number), command) for number, command in enumerate(commands))
        for server in made:
            server.machines = " ".join(each.listen for each in made)
            server.start()
        return made

    yield servers
    for server in made:
        server.kill()


@contextlib.contextmanager
def counted(*servers: Server):
    """Keep a client at each server during the block. It gets a function that waits for each to be served some more."""
    clients = [Client(server) for server in servers]

    def served(requests: int = 10) -> None:
        goals = [client.acknowledged + requests for client in clients]
        until(lambda: all(client.acknowledged >= goal for client, goal in zip(clients, goals, strict=True)))

    for client in clients:
        client.start()
    try:
        served()
        yield served
        served()
    finally:
        for client in clients:
            client.stop.set()
    for client in clients:
        client.join()
        assert not client.faults
    sent, acknowledged = (sum(getattr(client, what) for client in clients) for what in ("sent", "acknowledged"))
    counts = set()

    def agreed() -> bool:
        counts.clear()
        counts.update(server.count() for server in servers for _ in range(6))
        return len(counts) == 1 and (min(counts) or 0) >= acknowledged

    until(agreed)
    workers = sum(len(server.workers) for server in servers)
    print(f"{acknowledged} acknowledged, {min(counts)} counted, {sent} sent, by {workers} workers")
    assert min(counts) <= sent
    for server in servers:
        # On a busy machine, a worker can get its SIGTERM long before it has started.
        assert not [line for line in re.findall(r"(?m)^[\w.]+Error\b.*", server.log) if "told to stop" not in line]
        server.process.terminate()
        server.process.wait(PATIENCE_S)


UVICORN = "uvicorn fastapi_app:app --host {host} --port {port} --no-access-log"
GUNICORN = "gunicorn django_app --bind {host}:{port} --no-control-socket"
RECYCLING = {
    # uvicorn waits for the whole time of its health check when it asks a worker that is just ending.
    "uvicorn": UVICORN + " --workers 3 --limit-max-requests {life} --timeout-worker-healthcheck 10",
    "gunicorn": GUNICORN + " --workers 3 --max-requests {life} --timeout 120",
    "gunicorn --preload": GUNICORN + " --workers 3 --threads 2 --max-requests {life} --timeout 120 --preload",
}


@pytest.mark.parametrize("kind", RECYCLING)
def test_workers_are_recycled_reloaded_scaled_and_killed(servers, kind: str) -> None:
    (server,) = servers(RECYCLING[kind])
    with counted(server) as served:
        while len(server.workers) < 3 + RECYCLED:
            served()
        for number in (*[signal.SIGHUP] * RELOADS, signal.SIGTTIN):
            before = len(server.workers)
            server.process.send_signal(number)
            until(lambda goal=before + (3 if number == signal.SIGHUP else 1): len(server.workers) >= goal)
            served()
        server.kill()
        server.start()
        served()
        for _ in range(2):
            server.process.send_signal(signal.SIGTTOU)
            served()


def test_uvicorn_reloads_a_changed_file(servers) -> None:
    (server,) = servers(UVICORN + " --reload")
    with counted(server) as served:
        for reloads in range(1, RELOADS + 1):
            (server.folder / "app" / "fastapi_app.py").touch()
            until(lambda reloads=reloads: len(server.workers) > reloads)
            served()


def test_two_machines_share_the_count_through_the_loss_of_one(servers) -> None:
    first, second = servers(UVICORN + " --workers 2 --timeout-worker-healthcheck 60", GUNICORN + " --workers 2")
    with counted(first, second) as served:
        second.process.send_signal(signal.SIGHUP)
        # The old workers' slots are taken over, but for the first, whose address the other machine knows.
        until(lambda: len(second.workers) >= 4 and len(list(second.folder.glob("data/*/journal"))) <= 3)
        first.kill()
        served_alone = second.count()
        until(lambda: (second.count() or 0) > (served_alone or 0) + 10)
        first.start()
        served()


@pytest.mark.parametrize("command", [UVICORN, GUNICORN + " --graceful-timeout 900 --timeout 900"])
def test_a_server_that_waits_for_another_machine_ends_at_sigterm(tmp_path, command: str) -> None:
    server = Server(tmp_path, command)
    server.machines = f"{HOST}:{free_port()}"
    server.start()
    try:
        until((tmp_path / "data" / "0" / "journal").exists)
        server.process.terminate()
        server.process.wait(PATIENCE_S)
        assert ("told to stop" in server.log) == (command == UVICORN)  # gunicorn's workers do not wait while they load
    finally:
        server.kill()


def ask(server: Server, method: str, path: str, body: object = None) -> tuple[int, object]:
    """Return the status and the JSON of an answer, on a new connection, which any worker may take."""
    with contextlib.closing(server.connect()) as connection:
        connection.request(
            method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json"}
        )
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())


def test_workers_keep_every_concurrent_edit_of_a_record(servers) -> None:
    (server,) = servers(UVICORN.replace("fastapi_app", "tasks_app") + " --workers 3")
    until(lambda: server.log.count("startup complete") == 3)
    assert ask(server, "PUT", "/tasks/1", {"title": "tea"})[0] == 200
    until(lambda: all(link["lacks"] == 0 for _ in range(20) for link in ask(server, "GET", "/status")[1]["links"]))
    with ThreadPoolExecutor(6) as pool:
        answers = list(pool.map(lambda number: ask(server, "POST", f"/tasks/1/votes?voter={number}"), range(200)))
    assert {status for status, _ in answers} == {200}
    until(lambda: all(ask(server, "GET", "/tasks")[1]["1"]["votes"] == 200 for _ in range(20)))
    assert len(ask(server, "GET", "/tasks")[1]["1"]["tags"]) == 200
    assert ask(server, "POST", "/tasks/2/votes?voter=a")[0] == 404


def test_followers_share_flags_and_a_rate_limit(tmp_path, monkeypatch) -> None:
    options = {"listen": f"{HOST}:{free_port()}", "journal": tmp_path / "journal", "followers": "write"}
    monkeypatch.setenv("MEMBERS", options["listen"])
    server = Server(tmp_path / "server", UVICORN.replace("fastapi_app", "flags_app") + " --workers 3")
    with contextlib.ExitStack() as exits:
        member = exits.enter_context(datatypes.SyncReplica(datatypes.open("paris", **options)))
        exits.callback(server.kill)
        server.start()
        until(lambda: server.log.count("startup complete") == 3)
        assert member.status().followers == 3
        assert ask(server, "PUT", "/flags/warm?on=true")[0] == 200
        answers = [ask(server, "GET", "/hello/ada") for _ in range(30)]
        assert answers[:20] == [(200, "Welcome back!")] * 20
        assert {status for status, _ in answers[22:]} == {429}
        assert member.expiring("requests")["ada"] == sum(status == 200 for status, _ in answers)
        member.close()
        assert ask(server, "GET", "/hello/bob") == (200, "Welcome back!")
        assert ask(server, "PUT", "/flags/warm?on=false")[0] == 503
