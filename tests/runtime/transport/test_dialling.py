"""Names with dead addresses and slow name servers. Look-ups are mocked; all addresses are on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import pytest

import causalcast
from causalcast.runtime.transport import dialling
from causalcast.runtime.transport.address import Address
from harness.ports import free_ports
from tests.clock import until
from tests.runtime.cluster import DIALS_US


@contextlib.contextmanager
def dead_address(kind):
    with socket.socket() as server, socket.socket() as filler:
        server.bind(("127.0.0.1", 0))
        if kind != "refuses":
            server.listen(0 if kind == "drops" else 99)
            # With its backlog full, the kernel drops further attempts.
            filler.connect(server.getsockname())
        yield server.getsockname()


@contextlib.asynccontextmanager
async def dialled(look_up):
    async with causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, stack="tcb") as b:

        async def getaddrinfo(host, port, **_):
            found = await look_up(tuple(Address.parse(b.address))) if host == "b.invalid" else [(host, port)]
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", each) for each in found]

        asyncio.get_running_loop().getaddrinfo = getaddrinfo
        async with causalcast.open("a", listen="127.0.0.1:0", peers={"b": "b.invalid:7400"}, stack="tcb") as a:
            yield lambda: a.links()[0]


@pytest.mark.parametrize("kind", ["refuses", "drops", "is mute"])
def test_a_dead_first_address_does_not_keep_a_link_down(run_on, limits, kind):
    limits(HANDSHAKE_S=1_000)
    limits(HANDSHAKE_S=0.5 if kind == "is mute" else 30)

    async def main(dead):
        async with dialled(lambda live: asyncio.sleep(0, [dead, live])) as state:
            await until(lambda: state().connected)
            assert (state().reason is None) == (kind != "is mute")

    with dead_address(kind) as dead:
        run_on(main(dead))


def test_a_look_up_may_take_longer_than_every_limit_of_a_link(run_on, limits):
    limits(HANDSHAKE_S=0.4, SILENCE_S=0.4, HEARTBEAT_S=0.1)

    async def main():
        async with dialled(lambda live: asyncio.sleep(0.8, [live])) as state:
            await until(lambda: state().connected)

    run_on(main())


def test_an_unknown_name_is_the_reason():
    async def unknown(_):
        raise socket.gaierror(8, "no such name")

    async def main():
        async with dialled(unknown) as state:
            await until(lambda: state().reason)
            assert state().reason == "b.invalid:7400 cannot be reached: its name cannot be looked up: no such name"

    asyncio.run(main())


def test_an_address_has_a_time_limit(run_on):
    with dead_address("drops") as dead, pytest.raises(TimeoutError):
        run_on(dialling.connect([(socket.AF_INET, dead)] * 2, 0.1))


def test_an_open_that_is_cancelled_in_any_turn_frees_its_port(run_on):
    async def main():
        for turns, port in enumerate(free_ports(12)):
            group = causalcast.open("a", listen=f"127.0.0.1:{port}")
            entering = asyncio.create_task(group.__aenter__())
            for _ in range(turns):
                await asyncio.sleep(0)
            entering.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await (await entering).close()
            socket.create_server(("127.0.0.1", port)).close()

    run_on(main())
