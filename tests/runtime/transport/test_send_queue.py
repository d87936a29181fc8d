"""The kernel's send queue, on a real socket."""

import asyncio
import socket
import sys

import pytest

from causalcast.runtime.transport.send_queue import kernel_queue_bytes
from tests.clock import until


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells")
def test_the_queue_fills_while_the_peer_does_not_read_and_drains_when_it_does():
    size = 16 * 2**20

    async def main(listener):
        _, writer = await asyncio.open_connection(*listener.getsockname())
        writer.write(bytes(size))
        assert 0 < kernel_queue_bytes(writer.transport) <= size - writer.transport.get_write_buffer_size()
        reader, other = await asyncio.open_connection(sock=listener.accept()[0])
        await reader.readexactly(size)
        await until(lambda: not kernel_queue_bytes(writer.transport))
        for each in (writer, other):
            each.close()
            await each.wait_closed()
        assert kernel_queue_bytes(writer.transport) == 0

    with socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.run(main(listener))
