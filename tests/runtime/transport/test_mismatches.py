"""A bus that restarts with another secret, or another use of TLS, starts no second group."""

import asyncio

import pytest

from causalcast import Bus, JoinError
from causalcast.runtime.transport.dialling import candidate_of
from causalcast.runtime.transport.mismatches import is_member_without_tls
from harness.ports import free_address
from tests.runtime.certificates import Files
from tests.runtime.cluster import run

LISTS = [(stack, way) for stack in ("tcb-dynamic", "pc", "locamu") for way in ("peers", "join")]
CHANGES = [("x", "y", "same secret"), ("x", "tls", "TLS at all"), ("tls", "x", "TLS at all")]


@pytest.mark.parametrize(("stack", "way"), [*LISTS, ("vcube-ps", "peers")])
def test_a_rolling_change_is_refused_until_all_members_have_stopped(tmp_path, stack, way):
    files = Files(tmp_path)
    certificates = {name: files.tls(name) for name in "ab"}

    async def change(old, new, said):
        where = {name: free_address() for name in "ab"}

        def bus(name, guard):
            listed = {"peers": where} if way == "peers" else {"join": [*where.values()]}
            guarded = {"tls": certificates[name]} if guard == "tls" else {"secret": guard * 16}
            return Bus(name, listen=where[name], stack=stack, **listed, **guarded)

        a, b = await asyncio.gather(bus("a", old).__aenter__(), bus("b", old).__aenter__())
        await b.close()
        try:
            with pytest.raises(JoinError, match=said):
                await bus("b", new).__aenter__()
        finally:
            await a.close()
        a, b = await asyncio.gather(bus("a", new).__aenter__(), bus("b", new).__aenter__())
        try:
            async with b.subscribe("t") as messages:
                await a.publish("t", b"hello")
                assert (await anext(aiter(messages))).payload == b"hello"
        finally:
            await a.close()
            await b.close()

    async def main():
        await asyncio.gather(*(change(*each) for each in CHANGES))

    run(main())


async def web_server(reader, writer):
    await reader.read(1)
    writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    writer.close()


@pytest.mark.parametrize(("stack", "way"), [("tcb-dynamic", "join"), ("pc", "join"), ("vcube-ps", "peers")])
def test_a_bus_starts_although_a_listed_address_belongs_to_another_service_or_group(tmp_path, stack, way):
    async def start_beside(address, **guard):
        where = {"a": free_address(), "b": address}
        listed = {"peers": where} if way == "peers" else {"join": [*where.values()]}
        async with Bus("a", listen=where["a"], stack=stack, **listed, **guard) as bus, bus.subscribe("t"):
            pass

    async def beside_a_service():
        address = free_address()
        host, port = address.split(":")
        async with await asyncio.start_server(web_server, host, int(port)):
            await start_beside(address, tls=Files(tmp_path).tls("a"))

    async def beside_a_group(own, other):
        address = free_address()
        async with Bus("b", listen=address, join=[address], group="other", secret=other):
            await start_beside(address, secret=own)

    async def main():
        secrets = [("x" * 16, "y" * 16), ("x" * 16, "none"), ("none", "y" * 16)] * (stack == "tcb-dynamic")
        await asyncio.gather(beside_a_service(), *(beside_a_group(*each) for each in secrets))

    run(main())


def test_a_service_that_reads_whole_lines_can_answer_the_question_whether_it_is_a_member():
    requests = []

    async def line_server(reader, writer):
        requests.append(await reader.readline())
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        writer.close()

    async def main():
        async with await asyncio.start_server(line_server, "127.0.0.1", 0) as server:
            assert not await is_member_without_tls(candidate_of(*server.sockets[0].getsockname()))
            assert [request[-1:] for request in requests] == [b"\n"]

    run(main())
