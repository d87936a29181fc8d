"""The proxy between a client and an echo server."""

import asyncio
import contextlib
import itertools

import pytest

from harness.proxy import Proxy


@contextlib.asynccontextmanager
async def echoing(delays=None):
    async def echo(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            while chunk := await reader.read(1000):
                writer.write(chunk)

    async with asyncio.timeout(30), await asyncio.start_server(echo, "127.0.0.1", 0) as server:
        proxy = Proxy("{}:{}".format(*server.sockets[0].getsockname()), delays)
        reader, writer = await asyncio.open_connection(*(await proxy.start()).split(":"))
        with contextlib.closing(writer):
            yield proxy, reader, writer
        await proxy.stop()


def test_bytes_keep_their_order_when_later_ones_have_a_shorter_delay():
    async def scenario():
        delay = itertools.cycle((0.01, 0.0, 0.003)).__next__
        async with echoing((delay, delay)) as (_, reader, writer):
            for number in range(200):
                writer.write(b"%4d" % number)
                await asyncio.sleep(0)
            assert await reader.readexactly(800) == b"".join(b"%4d" % number for number in range(200))

    asyncio.run(scenario())


def test_a_closed_proxy_holds_bytes_and_a_cut_resets_the_connection():
    async def scenario():
        async with echoing() as (proxy, reader, writer):
            proxy.open.clear()
            writer.write(b"held")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(reader.read(4), 0.05)
            proxy.open.set()
            assert await reader.readexactly(4) == b"held"
            assert proxy.cut() == 2
            with pytest.raises(ConnectionResetError):
                await reader.read()

    asyncio.run(scenario())
