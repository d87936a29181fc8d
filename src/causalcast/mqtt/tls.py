"""TLS for one client, by the sans-I/O interface of the module `ssl`.

The TLS transport of asyncio does not fit a broker. It has a buffer of 256 KiB for each connection, which no public
setting changes, and it discards unread input when a write fails.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from typing import Any, Final, override

from causalcast.mqtt.layers import StreamLayer

RECORD_BYTES: Final = 16 * 1024
"""The most data in a record of TLS. A `MemoryBIO` never shrinks, so it is given no more at a time."""


class TlsLayer(StreamLayer):
    """The server's side of TLS. The handshake is within the limits and timeouts of the connection above."""

    def __init__(self, above: asyncio.Protocol, context: ssl.SSLContext, on_failure: Callable[[str], None]) -> None:
        """`on_failure` is called with a sentence for the log."""
        super().__init__(above)
        self._on_failure = on_failure
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._is_established = False
        self._common_name: str | None = None
        self._has_input_ended = False
        self._has_output_ended = False

    @override
    def data_received(self, data: bytes) -> None:
        if self._has_input_ended or self._has_output_ended:
            return
        parts: list[bytes] = []
        try:
            for at in range(0, len(data), RECORD_BYTES):
                self._incoming.write(data[at : at + RECORD_BYTES])
                self._decrypt(parts)
        except ssl.SSLError as error:
            self._on_failure(f"a TLS {'connection' if self._is_established else 'handshake'} has failed: {error}")
            self._has_input_ended = True
            self._has_output_ended = True
        self._send(self._outgoing.read())
        if parts:
            self._above.data_received(b"".join(parts))
        if self._has_input_ended:
            self._above.eof_received()

    def _decrypt(self, parts: list[bytes]) -> None:
        """Go on with the handshake, and add the data of all complete records to `parts`. Raises `ssl.SSLError`."""
        try:
            if not self._is_established:
                self._tls.do_handshake()
                self._is_established = True
                self._common_name = _common_name(self._tls.getpeercert())
            while part := self._tls.read(RECORD_BYTES):
                parts.append(part)
        except ssl.SSLWantReadError:
            return
        self._has_input_ended = True

    @override
    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if self._has_output_ended:
            return
        records = []
        try:
            for at in range(0, len(data), RECORD_BYTES):
                self._tls.write(data[at : at + RECORD_BYTES])
                records.append(self._outgoing.read())
        except ssl.SSLError as error:
            self._on_failure(f"a TLS connection has failed: {error}")
            self.abort()
        self._send(b"".join(records))

    def _end_output(self) -> None:
        """Send the alert `close_notify`, without waiting for the client's."""
        if not self._has_output_ended:
            self._has_output_ended = True
            with contextlib.suppress(ssl.SSLError):
                self._tls.unwrap()
            self._send(self._outgoing.read())

    @override
    def can_write_eof(self) -> bool:
        return self._below.can_write_eof()

    @override
    def write_eof(self) -> None:
        self._end_output()
        self._below.write_eof()

    @override
    def close(self) -> None:
        self._end_output()
        super().close()

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """`common_name` is that of the client's verified certificate, which may be empty, or `None` without one."""
        return self._common_name if name == "common_name" else super().get_extra_info(name, default)


def _common_name(certificate: dict[str, Any] | None) -> str | None:
    if not certificate:
        return None
    return next((value for part in certificate["subject"] for key, value in part if key == "commonName"), "")
