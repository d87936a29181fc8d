"""The shop runs under gunicorn on two machines through three releases, scaling, and the loss of each folder.

Each client has a product of its own, and takes its token from machine to machine. So it knows what every answer must
be. A load balancer sends it only to machines that are ready.
"""

import contextlib
import json
import random
import re
import shutil
import signal
import threading
from http.cookies import SimpleCookie

import pytest

from causalcast import datatypes
from conformance.web_servers import PATIENCE_S, Server, until
from harness.ports import HOST

GUNICORN = "gunicorn shop --pythonpath shop --config settings.py --bind {host}:{port} --no-control-socket"
SETTINGS = """
import logging
logging.basicConfig(format="%(levelname)s %(name)s %(message)s")
workers, timeout, graceful_timeout, raw_env = 3, 120, 120, ["RELEASE={release}"]
"""
MOST_WARNINGS = 12
"""For each lost folder a few lines at each machine, and none for deploys and scaling."""

pytestmark = pytest.mark.timeout(1800)


class Machine(Server):
    wanted = 3
    """The number of workers that gunicorn was told to have."""
    killed = 0
    """The workers that ended without a line in the log."""

    def request(self, method: str, path: str, token: str = ""):
        """Return the status, the body, and the token of the answer."""
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, headers={"Cookie": f"seen={token}"})
            answer = connection.getresponse()
            cookie = SimpleCookie(answer.headers["Set-Cookie"] or "seen=")
            return answer.status, answer.read().decode(), cookie["seen"].value

    def get(self, path: str):
        return json.loads(self.request("GET", path)[1])

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return self.request("GET", "/readyz")[0] == 200
        return False

    def configure(self, release: int) -> None:
        (self.folder / "app" / "settings.py").write_text(SETTINGS.format(release=release))

    def deploy(self, release: int) -> None:
        """Have gunicorn start workers of that release, and then end the old ones."""
        self.configure(release)
        self.process.send_signal(signal.SIGHUP)
        until(lambda: {self.get("/products/none")["release"] for _ in range(10)} == {release})

    def running(self) -> int:
        return len(self.workers) - self.log.count("Worker exiting") - self.killed

    def scale(self, workers: int) -> None:
        until(lambda: self.running() == self.wanted)
        while self.wanted != workers:
            step = 1 if workers > self.wanted else -1
            self.process.send_signal(signal.SIGTTIN if step > 0 else signal.SIGTTOU)
            self.wanted += step
            until(lambda: self.running() == self.wanted)

    def lose_folder(self) -> None:
        self.killed += self.running()
        self.kill()
        shutil.rmtree(self.folder / "data")
        self.wanted = 3


class Client(threading.Thread):
    """It visits, likes and renames its product, at any of the machines in `service`."""

    def __init__(self, key: str, service: list[Machine]) -> None:
        super().__init__(daemon=True)
        self.key, self._service = key, service
        self.expected = {"title": None, "visits": 0, "likes": 0}
        self.statuses: list[int] = []
        self.faults: list[str] = []
        self.token = ""
        self.between_requests = threading.Lock()
        self.stop = threading.Event()

    def run(self) -> None:
        while not self.stop.wait(0.05):
            with self.between_requests:
                try:
                    self._write(random.choice(self._service))
                except Exception as error:
                    self.faults.append(repr(error))

    def _write(self, machine: Machine) -> None:
        number = len(self.statuses) + 1
        self.expected = {"title": f"title-{number}", "visits": number, "likes": number}
        path = f"/products/{self.key}?like&title=title-{number}"
        status, body, self.token = machine.request("POST", path, self.token)
        self.statuses.append(status)
        assert status in (200, 202), body
        answer = json.loads(body)
        if answer["release"] > 1:  # the first release does not see what the second one writes
            assert {name: answer[name] for name in self.expected} == self.expected


@pytest.fixture
def machines(tmp_path):
    made = [Machine(tmp_path / name, GUNICORN) for name in ("first", "second")]
    for machine in made:
        machine.machines = " ".join(each.listen for each in made)
        machine.configure(release=1)
        machine.start()
    yield made
    for machine in made:
        machine.kill()


def serve(clients: list[Client], requests: int = 15, status: int = 200) -> None:
    goals = {client: client.statuses.count(status) + requests for client in clients}
    until(lambda: all(client.faults or client.statuses.count(status) >= goal for client, goal in goals.items()))
    assert [fault for client in clients for fault in client.faults] == []


def lose_right_after_confirmed_writes(machine: Machine, clients: list[Client], service: list[Machine]) -> bool:
    """Kill a machine between two requests, if each client's last write was confirmed. Return whether it did."""
    with contextlib.ExitStack() as paused:
        for client in clients:
            paused.enter_context(client.between_requests)
        if any(client.statuses[-1] != 200 for client in clients):
            return False
        machine.lose_folder()
        service.remove(machine)
        return True


def test_no_confirmed_write_is_lost_and_no_request_fails(machines) -> None:
    until(lambda: all(machine.is_ready() for machine in machines))
    machines[0].request("POST", "/limit?value=5")
    service = list(machines)
    clients = [Client(key, service) for key in ("tea", "milk", "rice")]
    for client in clients:
        client.start()
    serve(clients)
    for release in (2, 3):
        for machine in machines:
            machine.deploy(release)
            serve(clients)
    for workers in (1, 6):
        for machine in machines:
            machine.scale(workers)
        # Vacant slots are taken over, but for slot 0.
        until(lambda most=workers + 1: all(len(each) <= most for each in machines[0].get("/members").values()))
        serve(clients)
    for machine in machines:
        until(lambda lost=machine: lose_right_after_confirmed_writes(lost, clients, service))
        serve(clients, requests=6, status=202)
        machine.start()
        until(machine.is_ready)
        service.append(machine)
        serve(clients)
    for client in clients:
        client.stop.set()
        client.join(PATIENCE_S)

    for machine in machines:
        for client in clients:
            answer = json.loads(machine.request("GET", f"/products/{client.key}", client.token)[1])
            assert (answer, client.faults) == ({**client.expected, "currency": "EUR", "release": 3}, [])
        assert machine.get("/limit") == {"limit": 5}
        assert 'causalcast_link_up{group="default"' in machine.request("GET", "/metrics")[1]
    until(lambda: all(all(each.values()) for each in machines[0].get("/members").values()))
    assert exported_fields(machines[0]) == {"currency", "like_count", "title", "visits"}
    warnings = [
        line for machine in machines for line in re.findall(r"(?m)^(?:WARNING|ERROR) causalcast.*", machine.log)
    ]
    statuses = [status for client in clients for status in client.statuses]
    print(f"{statuses.count(200)} confirmed, {statuses.count(202)} not, {len(warnings)} warnings", *warnings, sep="\n")
    assert len(warnings) <= MOST_WARNINGS
    assert not any("Traceback" in machine.log for machine in machines)


def exported_fields(machine: Machine) -> set[str]:
    """Return the names of the fields that any product has."""
    with datatypes.SyncReplica(datatypes.open("guest", listen=f"{HOST}:0", join=machine.listen)) as guest:
        return {field for product in guest["products"].values() for field in product}
