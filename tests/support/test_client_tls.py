"""The clients' port takes up renewed certificates and authorities."""

import asyncio
import contextlib
import socket
import ssl

import pytest

from causalcast.cli.common.event_loop import new_event_loop
from causalcast.support.client_tls import renewing_context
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


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, new_event_loop], ids=["asyncio", "the command's"])
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=lambda each: each.name)
def test_a_session_cannot_be_resumed_once_its_authority_is_replaced(tmp_path, version, new_loop):
    files = Files(tmp_path / "old")
    tls = files.tls("paris")
    client = files.tls("app").context(server=False)
    client.minimum_version = version
    client.maximum_version = version

    def visit(address, session=None):
        """Return the session, if the client is served."""
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            client.wrap_socket(socket.create_connection(address), server_hostname="paris", session=session) as secured,
        ):
            found = secured.session if secured.recv(1) == b"+" else None
            secured.unwrap()  # a session that ends abruptly is forgotten
            return found
        return None

    def serve(_, writer):
        writer.write(b"+")
        writer.close()

    async def main():
        context = renewing_context(tls.certificate, tls.key, tls.authority)
        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
            address = server.sockets[0].getsockname()
            session = await asyncio.to_thread(visit, address)
            assert session is not None
            assert await asyncio.to_thread(visit, address, session) is not None
            tls.authority.write_bytes(Files(tmp_path / "new").tls("paris").authority.read_bytes())
            assert await asyncio.to_thread(visit, address, session) is None

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
