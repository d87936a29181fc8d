"""A name server and a sidecar: `helpers.py names FILE ADDRESS` and `helpers.py sidecar PORT TO_PORT`.

Each prints a line when it listens. They need only the standard library, so that they start quickly.
"""

import asyncio
import contextlib
import json
import socket
import struct
import sys
from pathlib import Path
from typing import Final

_HEADER: Final = struct.Struct("!6H")
_A: Final = 1
_ANSWERED: Final = 0x8580
_SERVER_FAILURE: Final = 2
_NO_SUCH_NAME: Final = 3


def answer(query: bytes, records: dict[str, list[str]], *, fails: bool) -> bytes:
    """Return the response to a query of DNS (RFC 1035). The records have only addresses of IPv4."""
    labels = []
    end = _HEADER.size
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode())
        end += 1 + length
    name = ".".join(labels)
    code = _SERVER_FAILURE if fails else 0 if name in records else _NO_SUCH_NAME
    addresses = records[name] if not code and int.from_bytes(query[end + 1 : end + 3]) == _A else []
    header = _HEADER.pack(int.from_bytes(query[:2]), _ANSWERED | code, 1, len(addresses), 0, 0)
    # Each record points to the name in the question, and lives for 5 s.
    record = struct.pack("!3HIH", 0xC000 | _HEADER.size, _A, 1, 5, 4)
    return header + query[_HEADER.size : end + 5] + b"".join(record + socket.inet_aton(each) for each in addresses)


def serve_names(zone: Path, address: str) -> None:
    """Answer by the file `zone`, which has the mode and the records, and may change at any time."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((address, 53))
        print("listens", flush=True)
        while True:
            query, asker = server.recvfrom(512)
            mode, records = json.loads(zone.read_text())
            if mode != "hangs":
                with contextlib.suppress(OSError):
                    server.sendto(answer(query, records, fails=mode == "fails"), asker)


async def serve_as_sidecar(port: int, to_port: int) -> None:
    """Accept every connection at once, and pass it on from a loopback address, as a service mesh does."""

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with contextlib.closing(sink), contextlib.suppress(OSError):
            while data := await source.read(2**16):
                sink.write(data)
                await sink.drain()

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            inner = await asyncio.open_connection("127.0.0.1", to_port, local_addr=("127.0.0.6", 0))
            await asyncio.gather(copy(reader, inner[1]), copy(inner[0], writer))

    server = await asyncio.start_server(pass_on, "0.0.0.0", port)
    print("listens", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    if sys.argv[1] == "names":
        serve_names(Path(sys.argv[2]), sys.argv[3])
    else:
        asyncio.run(serve_as_sidecar(int(sys.argv[2]), int(sys.argv[3])))
