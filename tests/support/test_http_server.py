"""No client of the port for probes and metrics can use up what a probe needs."""

import contextlib
import socket
import threading

import pytest

from causalcast.support.http_server import IDLE_CONNECTIONS, REQUEST_BYTES, REQUESTS, BoundedHttpServer
from tests.waiting import PATIENCE_S, wait_until

PROBE = b"GET / HTTP/1.0\r\n\r\n"
HELD = b"GET /held HTTP/1.0\r\n\r\n"


class Port:
    """A server that answers `/held` only once `released` is set, and connections to it."""

    def __init__(self, exits):
        self._exits = exits
        self.held = []
        self.released = threading.Event()
        self._server = BoundedHttpServer("127.0.0.1", 0, self._application)
        exits.callback(self._server.stop)
        exits.callback(self.released.set)

    def _application(self, request, respond):
        if request["PATH_INFO"] == "/held":
            self.held.append(request)
            self.released.wait()
        respond("200 OK", [])
        return [b"ok"]

    def send(self, text):
        link = self._exits.enter_context(socket.create_connection(self._server.server_address, PATIENCE_S))
        link.sendall(text)
        return link


@pytest.fixture
def port():
    with contextlib.ExitStack() as exits:
        yield Port(exits)


def status(link):
    return int(link.recv(len("HTTP/1.0 200")).split()[1])


@pytest.mark.parametrize("begun", [b"", b"GET / HTTP/1.0\r\nHost"])
def test_idle_connections_fail_neither_a_new_probe_nor_one_that_waits_for_its_answer(port, begun):
    waiting = port.send(HELD)
    wait_until(lambda: port.held)
    idle = [port.send(begun) for _ in range(2 * IDLE_CONNECTIONS)]
    assert status(port.send(PROBE)) == 200
    for link in idle[:IDLE_CONNECTIONS]:
        with contextlib.suppress(ConnectionResetError):
            assert link.recv(1) == b""
    port.released.set()
    assert status(waiting) == 200
    idle[-1].sendall(b": a\r\n\r\n" if begun else PROBE)
    assert status(idle[-1]) == 200


@pytest.mark.parametrize(
    "start", [b"GET /", b"GET / HTTP/1.0\r\nA: ", b"GET / HTTP/1.0\r\n" + b"A: b\r\n" * 2000], ids=len
)
def test_a_large_request_is_refused_before_its_end(port, start):
    assert status(port.send(start.ljust(REQUEST_BYTES + 1, b"x"))) == 431
    assert status(port.send(b"GET / HTTP/1.0\r\nA: ".ljust(REQUEST_BYTES - 4, b"x") + b"\r\n\r\n")) == 200


def test_only_so_many_requests_are_answered_at_once(port):
    waiting = [port.send(HELD) for _ in range(REQUESTS)]
    wait_until(lambda: len(port.held) == REQUESTS)
    assert status(port.send(PROBE)) == 503
    port.released.set()
    assert {status(link) for link in waiting} == {200}
    wait_until(lambda: status(port.send(PROBE)) == 200)
