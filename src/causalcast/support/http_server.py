"""The HTTP server of probes and metrics. Its port needs no secret, so all that a client can use up has a bound.

The server runs in threads of its own, so that it can report an event loop that is stuck. A connection carries one
request, whose body is not read. Connections that wait for their request and those that are being answered have
separate bounds, so idle connections cannot take the place of a probe.
"""

import contextlib
import io
import socket
import threading
from socketserver import TCPServer, ThreadingMixIn
from typing import Any, Final, override
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import WSGIApplication

IDLE_CONNECTIONS: Final = 64
"""How many connections may wait for their request. A further one closes the oldest, since a probe asks at once."""
REQUESTS: Final = 64
"""How many requests are answered at once. A further one gets the status 503."""
REQUEST_BYTES: Final = 16_384
"""The size of a request's first line and headers. A larger request gets the status 431, and is not read further."""
SILENCE_S: Final = 5.0
"""How long a client may neither send nor read."""
_TICK_S: Final = 0.2
"""How often the server looks whether it is to end."""


class BoundedHttpServer(ThreadingMixIn, WSGIServer):
    """A server of one WSGI application, from its creation until `stop`. Raises `OSError` if it cannot listen.

    An empty host is every interface, with IPv4 and with IPv6 if the machine has it.
    """

    daemon_threads = True
    request_queue_size = socket.SOMAXCONN

    def __init__(self, host: str, port: int, application: WSGIApplication) -> None:
        self._is_dual_stack = not host and socket.has_dualstack_ipv6()
        self.address_family = socket.AF_INET6 if self._is_dual_stack or ":" in host else socket.AF_INET
        self.idle: dict[socket.socket, None] = {}
        """The connections that wait for their request, the oldest first. Handlers remove their own."""
        self.room = threading.Semaphore(REQUESTS)
        super().__init__((host, port), _BoundedHandler)
        self.set_app(application)
        threading.Thread(target=self.serve_forever, args=(_TICK_S,), name="http", daemon=True).start()

    def stop(self) -> None:
        """Stop listening. Blocks for up to `_TICK_S`."""
        self.shutdown()
        self.server_close()

    @override
    def server_bind(self) -> None:
        """Bind without the base class's reverse look-up, which waits for a dead name server."""
        if self._is_dual_stack:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    @override
    def verify_request(self, request: Any, client_address: Any) -> bool:
        """Accept a connection, in place of the oldest idle one if there are too many."""
        self.idle[request] = None
        for oldest in list(self.idle)[:-IDLE_CONNECTIONS]:
            self.idle.pop(oldest, None)
            with contextlib.suppress(OSError):  # its handler has just closed it
                oldest.shutdown(socket.SHUT_RD)
        return True


class _BoundedHandler(WSGIRequestHandler):
    server: BoundedHttpServer
    timeout = SILENCE_S

    @override
    def handle(self) -> None:
        with contextlib.suppress(OSError):  # the client has gone, or is silent
            head = self._read_head()
            if head is None:
                return
            if len(head) > REQUEST_BYTES:
                self.wfile.write(b"HTTP/1.0 431 Request Header Fields Too Large\r\nContent-Length: 0\r\n\r\n")
            elif self.server.room.acquire(blocking=False):
                try:
                    self.rfile = io.BytesIO(head)
                    super().handle()
                finally:
                    self.server.room.release()
            else:
                self.wfile.write(b"HTTP/1.0 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n")

    def _read_head(self) -> bytes | None:
        """Return the request up to its empty line, or up to one byte too many. Return None if it ends before."""
        head = b""
        try:
            while len(head) <= REQUEST_BYTES and not head.endswith((b"\n\r\n", b"\n\n")):
                line = self.rfile.readline(REQUEST_BYTES + 1 - len(head))
                if not line:
                    return None
                head += line
        finally:
            self.server.idle.pop(self.connection, None)
            self.rfile.close()
        return head

    @override
    def log_message(self, format: str, *args: Any) -> None:
        """Requests are not logged."""
