"""A crowd of MQTT devices that dial a broker at once. Each has its own user and a persistent session.

One thread plays all of them on plain sockets, and answers the broker before it dials again. An event loop would move
10,000 devices in lockstep, so that each took longer over its handshake than any real device does.
"""

import contextlib
import heapq
import random
import selectors
import socket
import ssl
import time
from collections.abc import Generator, Iterator
from typing import Final

from harness.mqtt_packets import connect
from harness.ports import HOST

PASSWORD: Final = "secret"
DIAL_S: Final = 10
PATIENCE_S: Final = 60
"""A device waits `DIAL_S` for its connection, and this long for each answer. It then tries again after 1 to 3 s."""
DIALS_A_TURN: Final = 200


def _attempt(
    name: str, port: int, tls: ssl.SSLContext | None
) -> Generator[tuple[socket.socket, int, int], None, socket.socket]:
    """Log in, and return the socket. Yields the socket, the event and the seconds of each wait. Raises `OSError`."""
    with contextlib.ExitStack() as on_failure:
        link = on_failure.enter_context(socket.socket())
        link.setblocking(False)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.connect_ex((HOST, port))
        yield link, selectors.EVENT_WRITE, DIAL_S
        link.getpeername()  # raises if the dial has failed
        if tls is not None:
            link = on_failure.enter_context(tls.wrap_socket(link, do_handshake_on_connect=False))
        unsent = connect(name, keep_alive=600, user=name.encode(), password=PASSWORD.encode())
        while True:
            try:
                if unsent:
                    unsent = unsent[link.send(unsent) :]  # which makes the handshake of TLS first
                answer = link.recv(4)
                break
            except BlockingIOError, ssl.SSLWantReadError:
                yield link, selectors.EVENT_READ, PATIENCE_S
        if answer[3:] != b"\0":
            raise ConnectionRefusedError
        on_failure.pop_all()
    return link


@contextlib.contextmanager
def crowd(port: int, size: int, seconds: float, *, has_tls: bool, at_once: int | None = None) -> Iterator[int]:
    """Let the devices `d0`, `d1`, ... try for so long, and give the number that got in. They stay during the block."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE  # or this process would be slower than the brokers
    due = [(0.0, f"d{number}") for number in range(size)]
    admitted: list[socket.socket] = []
    selector = selectors.DefaultSelector()

    def advance(
        name: str, attempt: Generator[tuple[socket.socket, int, int], None, socket.socket], is_late: bool
    ) -> None:
        try:
            link, event, patience_s = attempt.throw(TimeoutError()) if is_late else next(attempt)
            selector.register(link, event, (name, attempt, time.monotonic() + patience_s))
        except StopIteration as done:
            admitted.append(done.value)
        except OSError:
            heapq.heappush(due, (time.monotonic() + random.uniform(1, 3), name))

    checked_at = time.monotonic()
    end = checked_at + seconds
    try:
        while len(admitted) < size and (now := time.monotonic()) < end:
            for _ in range(min(DIALS_A_TURN, (at_once or size) - len(selector.get_map()))):
                if due and due[0][0] <= now:
                    name = heapq.heappop(due)[1]
                    advance(name, _attempt(name, port, tls if has_tls else None), False)
            keys = {key.fd: key for key, _ in selector.select(0.01)}
            if now > checked_at + 1:
                checked_at = now
                keys |= {key.fd: key for key in selector.get_map().values() if key.data[2] < now}
            for key in keys.values():
                selector.unregister(key.fd)
                name, attempt, deadline = key.data
                advance(name, attempt, deadline < now)
        yield len(admitted)
    finally:
        for key in selector.get_map().values():
            key.data[1].close()
        for link in admitted:
            link.close()
        selector.close()
