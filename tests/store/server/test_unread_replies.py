"""A client that stops reading costs its site few writes, loses no reply, and is closed at its bound."""

import asyncio

import pytest

from causalcast.store.server.clients import connection
from causalcast.testing import Cluster
from causalcast.virtual import network

MESSAGES = 1500


def message(number):
    return b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$100\r\n%100d\r\n" % number


@pytest.fixture
def stalled():
    """Yield a cluster, a publisher, and the streams of a subscriber whose socket's buffers are full."""
    with Cluster(seed=1) as cluster:
        site = cluster.site("paris")

        async def subscribe():
            reader, writer = await asyncio.open_connection(site.host, site.port, limit=2**30)
            writer.write(b"SUBSCRIBE news\r\n")
            await reader.readuntil(b":1\r\n")
            writer.transport.pause_reading()
            return reader, writer

        reader, writer = cluster.run(subscribe())
        publisher = site.client()
        publisher.publish("news", bytes(6 * 2**20))
        yield cluster, publisher, reader, writer
        writer.close()


@pytest.mark.parametrize("quits", ["before it reads", "after it has read"])
def test_unread_messages_are_gathered_and_all_arrive_in_order(stalled, monkeypatch, quits):
    cluster, publisher, reader, writer = stalled
    queued_writes = []
    write = network.Wire.write

    def counted_write(transport, data):
        queued_writes.extend([data] * bool(transport.get_write_buffer_size()))
        write(transport, data)

    monkeypatch.setattr(network.Wire, "write", counted_write)
    for number in range(MESSAGES):
        assert publisher.publish("news", b"%100d" % number) == 1
    assert not queued_writes

    async def read():
        if quits == "after it has read":
            writer.transport.resume_reading()
            await asyncio.sleep(1)
        writer.write(b"QUIT\r\n")
        await asyncio.sleep(1)
        writer.transport.resume_reading()
        return await reader.read()

    assert cluster.run(read()).endswith(b"\0\r\n" + b"".join(map(message, range(MESSAGES))) + b"+OK\r\n")


def test_gathered_messages_count_towards_the_bound(stalled, limits):
    _, publisher, _, _ = stalled
    limits(connection, MAX_UNREAD_BYTES=10 * 2**20)
    receivers = [publisher.publish("news", bytes(2**20)) for _ in range(14)]
    assert receivers[:4] == [1] * 4
    assert receivers[-1] == 0
