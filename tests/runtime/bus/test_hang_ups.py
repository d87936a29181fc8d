"""A reset excuses a peer only if its machine has acknowledged all that was written. These tests use real sockets."""

import asyncio
import socket
import struct
import sys

import pytest

from causalcast.runtime.transport.send_queue import is_all_acknowledged


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells what is acknowledged")
@pytest.mark.parametrize("is_all_taken", [True, False])
def test_the_kernel_tells_after_a_reset_whether_all_was_acknowledged(is_all_taken):
    async def main(listener):
        verdict = asyncio.get_running_loop().create_future()

        class Writer(asyncio.Protocol):
            def connection_lost(self, exc):
                verdict.set_result((type(exc), is_all_acknowledged(transport)))

        transport, _ = await asyncio.get_running_loop().create_connection(Writer, *listener.getsockname())
        peer, _ = listener.accept()
        transport.write(bytes(10 if is_all_taken else 2**24))
        while is_all_taken and not is_all_acknowledged(transport):
            await asyncio.sleep(0.01)
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        peer.close()
        return await verdict

    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert asyncio.run(main(listener)) == (ConnectionResetError, is_all_taken)
