"""This module receives what a Redis sends to a replica: a snapshot, then a stream of the commands that it has run.

A thread moves both into temporary files as fast as they come. Otherwise the master would keep them in its memory while
the copy is slow, and disconnect the replica.
"""

import contextlib
import os
import socket
import ssl
import tempfile
import threading
import time
from collections.abc import Callable
from typing import IO, Final

from causalcast.store.errors import ReplyError, StoreError
from causalcast.store.migration.servers import RETRY_S, TIMEOUT_S, LinkLostError, RedisServer, printable
from causalcast.store.resp import Arguments, RequestParser, encode

PIECE_BYTES: Final = 2**16
ACK_S: Final = 0.25
"""How often the applied offset is acknowledged to the master."""
MASTER_RETRY_S: Final = 60.0
"""How long a master that cannot be reached is tried again."""
VALKEY_VERSION: Final = b"9.1.0"
"""Valkey sends deadlines of fields only to a replica that names a version which has them."""


def _receive(server: RedisServer, size: int = PIECE_BYTES) -> bytes:
    """Return up to `size` bytes from a server. Raises `LinkLostError`."""
    try:
        data: bytes = server.stream.read1(size)
    except OSError as error:
        raise LinkLostError(f"{server.title}: the connection is lost: {error}") from None
    if not data:
        raise LinkLostError(f"{server.title} has closed the connection; its log may say why")
    return data


def receive_snapshot(server: RedisServer, file: IO[bytes], progress: Callable[[int], object]) -> None:
    """Write the snapshot that a server is about to send. Raises `StoreError`, and `OSError` for the file."""
    line = b""
    while not line.endswith(b"\r\n"):
        line = (line + _receive(server, 1)).lstrip(b"\n")
        progress(0)
    has_length = line[:1] == b"$" and line[1:-2].isdigit()
    if not (has_length or line.startswith(b"$EOF:")):
        raise StoreError(f"{server.title} sends no snapshot: {printable(line[1:-2])}")
    if line[1:2].isdigit():
        while left := int(line[1:]) - file.tell():
            file.write(_receive(server, min(left, PIECE_BYTES)))
            progress(file.tell())
    else:  # it ends with this mark, and nothing follows until that is acknowledged
        mark = line[5:-2]
        last = b""
        while last != mark:
            data = _receive(server)
            file.write(data)
            last = (last + data)[-len(mark) :]
            progress(file.tell())
        file.truncate(file.tell() - len(mark))
    file.flush()


class ReplicationFeed:
    """A replica's link to one master. Offsets count the bytes of the master's stream. Close it after use.

    A thread appends the stream to the spool, and `take` reads from there. Both do so only under `_changed`.
    Invariant: `applied <= offset <= _received`.
    """

    def __init__(self, master: RedisServer) -> None:
        self.snapshot = tempfile.TemporaryFile()  # noqa: SIM115 - see `close`
        self.snapshot_bytes = 0
        self.has_snapshot = threading.Event()
        self.offset = 0
        """The offset of the end of what `take` has given."""
        self.applied = 0
        """The offset that is acknowledged to the master. The caller raises it to what it has applied."""
        self.history = b""
        """The master's name for its stream. It is another after a restart."""
        self._server = RedisServer(master.url, master.address)
        self._spool = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
        self._spooled = 0
        """The end of the spool, which is the file of the stream that has not been taken."""
        self._taken = 0
        """The position in the spool up to which it has been taken. The spool is emptied whenever all is taken."""
        self._received = 0
        """The offset of the end of what the thread has received."""
        self._changed = threading.Condition()
        self._parser = RequestParser()
        self._failure: StoreError | None = None
        self._closed = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Detach from the master."""
        self._closed = True
        with contextlib.suppress(OSError):
            self._server.socket.shutdown(socket.SHUT_RDWR)
        self._thread.join(TIMEOUT_S)
        for each in (self._server, self.snapshot, self._spool):
            each.close()

    def check(self) -> None:
        """Raise the `StoreError` that has ended the link, if any."""
        if self._failure is not None:
            raise self._failure

    @property
    def waiting(self) -> int:
        """The bytes that have come and are not taken."""
        return self._spooled - self._taken

    def take(self, timeout: float) -> list[tuple[int, Arguments]]:
        """Return the next commands, each with the offset of its end.

        Wait up to `timeout` seconds for some. Raises `StoreError`.
        """
        with self._changed:
            if not self._changed.wait_for(lambda: self.waiting, timeout):
                self.check()
                return []
            data = os.pread(self._spool.fileno(), min(self.waiting, PIECE_BYTES), self._taken)
            self._taken += len(data)
            if not self.waiting:
                self._taken = self._spool.truncate(self._spool.seek(0))
                self._spooled = self._taken
            end = self._received - self.waiting
        commands = []
        offset = self.offset
        for command in self._parser.feed(data):
            offset += len(encode(command))
            commands.append((offset, command))
        if self._parser.error:
            raise StoreError(f"{self._server.title} has sent a command that cannot be read: {self._parser.error}")
        self.offset = end - self._parser.buffered
        return commands

    def _run(self) -> None:
        """Receive the snapshot and then the stream, in the thread, until the feed is closed or fails."""
        server = self._server
        try:
            _, self.history, offset = self._attach(b"?", -1)
            self.applied = int(offset)
            self._received = self.applied
            self.offset = self.applied
            receive_snapshot(server, self.snapshot, lambda size: setattr(self, "snapshot_bytes", size))
            self.has_snapshot.set()
            while not self._closed:
                self._listen()
                self._resume()
        except StoreError as error:
            self._failure = error
        except OSError as error:
            self._failure = StoreError(f"cannot write in {tempfile.gettempdir()}: {error.strerror}; set TMPDIR")

    def _attach(self, history: bytes, offset: int) -> Arguments:
        """Ask the master for its stream from an offset on, and return the words of its answer."""
        greetings = [[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"], [b"REPLCONF", b"version", VALKEY_VERSION]]
        self._server.run(greetings)
        (reply,) = self._server.run([[b"PSYNC", history, b"%d" % offset]])
        is_starting = isinstance(reply, ReplyError) and str(reply).startswith(("LOADING", "NOMASTERLINK"))
        if is_starting and offset >= 0:
            raise LinkLostError(str(reply))
        wants_snapshot = offset < 0
        if not isinstance(reply, bytes) or (wants_snapshot and len(reply.split()) != 3):
            raise StoreError(
                f"{self._server.title} accepts no replica: {reply!s}; "
                "allow its user PSYNC and REPLCONF, or import without --follow"
            )
        return reply.split()

    def _listen(self) -> None:
        """Keep the stream until the link breaks."""
        # The reader's buffer may have the beginning of the stream, and is of no use after a timeout.
        link = self._server.socket
        try:
            link.sendall(encode([b"REPLCONF", b"ACK", b"%d" % self.applied]))
            link.setblocking(False)
            data = b""
            with contextlib.suppress(ssl.SSLWantReadError):
                data = self._server.stream.read1(PIECE_BYTES)
            link.settimeout(ACK_S)
        except OSError:
            return
        heard = time.monotonic()
        acknowledged = heard
        while (now := time.monotonic()) < heard + TIMEOUT_S or data:
            if data:
                self._keep(data)
                heard = now
                data = b""
            try:
                if now >= acknowledged + ACK_S:
                    link.sendall(encode([b"REPLCONF", b"ACK", b"%d" % self.applied]))
                    acknowledged = now
                with contextlib.suppress(TimeoutError):
                    if not (data := link.recv(PIECE_BYTES)):
                        return
            except OSError:
                return

    def _keep(self, data: bytes) -> None:
        """Append received bytes to the spool, and wake `take`."""
        with self._changed:
            rest = memoryview(data)
            while rest:
                rest = rest[self._spool.write(rest) :]
            self._spooled += len(data)
            self._received += len(data)
            self._changed.notify()

    def _resume(self) -> None:
        """Connect again, and go on where the link broke. Raises `StoreError` if the master cannot."""
        retry_until = time.monotonic() + MASTER_RETRY_S
        while not self._closed:
            try:
                self._server.connect()
                answer, *renamed = self._attach(self.history, self._received + 1)
            except LinkLostError:
                if time.monotonic() > retry_until:
                    raise
                time.sleep(RETRY_S)
                continue
            if answer != b"CONTINUE":
                # A new snapshot might be that of an empty Redis, and must not replace what clients may use by now.
                raise StoreError(
                    f"{self._server.title} cannot resume where the link broke, because it has restarted or its "
                    "repl-backlog-size is too small; empty the store and follow again"
                )
            self.history = renamed[0] if renamed else self.history
            return
