"""The clients' port takes up renewed certificates and authorities."""

from __future__ import annotations

import asyncio
import contextlib
import ssl

import pytest

from causalcast.client_tls import renewing_context
from tests.runtime.certificates import Files


@pytest.mark.parametrize("name", ["paris", ""])
def test_the_next_client_meets_the_files_as_they_are_and_broken_ones_change_nothing(tmp_path, caplog, name):
    def client(files):
        return files.tls("app").context(server=False)

    async def is_served(context):
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            reader, writer = await asyncio.open_connection(*address, ssl=context, server_hostname=name)
            with contextlib.closing(writer):
                return await reader.read(1) == b"+"
        return False

    def serve(_, writer):
        writer.write(b"+")
        writer.close()

    async def main():
        nonlocal address
        tls = (old := Files(tmp_path)).tls("paris")
        clients = [client(old)]
        context = renewing_context(tls.certificate, tls.key, tls.authority)
        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
            address = server.sockets[0].getsockname()
            tls.key.write_text("half written")
            assert await is_served(clients[0])
            (new := Files(tmp_path)).tls("paris")
            clients += [client(new)]
            clients[0].load_verify_locations(tls.authority)
            assert [await is_served(each) for each in clients] == [False, True]

    address = None
    asyncio.run(main())
    assert "keeps its earlier certificate" in caplog.text
