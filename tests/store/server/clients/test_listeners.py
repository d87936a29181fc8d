"""The sockets for clients: the Unix socket, and probes of silent clients."""

import asyncio
import contextlib
import socket
import stat
import tempfile
from pathlib import Path

import pytest
import redis

from causalcast.store.config import Config
from causalcast.store.errors import StoreError
from causalcast.store.server.clients.listeners import Listeners, keep_alive


@pytest.fixture
def path():
    """A name that is short enough for a socket."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder, "a site.sock")


async def listen_and_close(path):
    config = Config()
    config.fixed["unixsocket"] = str(path)
    async with contextlib.aclosing(Listeners(config, asyncio.Protocol)) as listeners:
        await listeners.open("127.0.0.1", None, None)


def test_a_client_at_the_unix_socket_is_served_also_after_a_kill(cluster, path):
    site = cluster.add("paris", "--unixsocket", str(path), "--unixsocketperm", "660")
    client = redis.Redis(unix_socket_path=str(path))
    assert (client.incr("n"), site.client.incr("n")) == (1, 2)
    assert stat.S_IMODE(path.stat().st_mode) == 0o660
    assert b" flags=U " in client.execute_command("CLIENT", "INFO")
    assert int(client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1]) == site.port
    site.kill()
    site.start()
    assert client.incr("n") == 3
    site.end()
    assert not path.exists()


def test_the_socket_of_a_running_server_is_not_taken_over(path):
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind(str(path))
        server.listen()
        with pytest.raises(StoreError, match="in use; change --unixsocket"):
            asyncio.run(listen_and_close(path))
        assert client.connect_ex(str(path)) == 0


@pytest.mark.parametrize("name", ["file", "missing/socket", "x" * 200])
def test_a_name_that_can_be_no_socket_is_refused_and_no_file_is_removed(path, name):
    (path.parent / "file").write_text("data")
    with pytest.raises(StoreError, match=r": \w.*; change --unixsocket"):
        asyncio.run(listen_and_close(path.parent / name))
    assert (path.parent / "file").read_text() == "data"


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="reads the options of Linux")
@pytest.mark.parametrize(("seconds", "idle"), [(1, 1), (30, 30), (10**6, 32_767), (0, 0)])
def test_a_silent_client_is_probed_after_tcp_keepalive(seconds, idle):
    with socket.socket() as connection:
        keep_alive(asyncio.BaseTransport({"socket": connection}), seconds)
        is_probed = connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert (is_probed and connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)) == idle
