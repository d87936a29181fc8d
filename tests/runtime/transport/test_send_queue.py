"""The kernel's send queue, on a real socket."""

import asyncio
import ssl
import sys

import pytest
import trustme

from causalcast.runtime.transport.send_queue import kernel_queue_bytes
from tests.clock import until


def tls_contexts():
    authority = trustme.CA()
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("127.0.0.1").configure_cert(server)
    authority.configure_trust(client)
    return server, client


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells")
@pytest.mark.parametrize("has_tls", [False, True])
def test_the_queue_fills_while_the_peer_does_not_read_and_drains_when_it_does(has_tls):
    size = 16 * 2**20
    server_context, client_context = tls_contexts() if has_tls else (None, None)

    async def main():
        accepted = asyncio.Queue()
        server = await asyncio.start_server(lambda *pair: accepted.put(pair), "127.0.0.1", 0, ssl=server_context)
        async with server:
            _, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=client_context)
            reader, other = await accepted.get()
            writer.write(bytes(size))
            assert 0 < kernel_queue_bytes(writer.transport) <= size - writer.transport.get_write_buffer_size()
            await reader.readexactly(size)
            await until(lambda: not kernel_queue_bytes(writer.transport))
            writer.close()
            other.close()
            await asyncio.gather(writer.wait_closed(), other.wait_closed())
        assert kernel_queue_bytes(writer.transport) == 0

    asyncio.run(main())
