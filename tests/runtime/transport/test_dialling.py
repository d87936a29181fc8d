"""Names with dead addresses and slow name servers. Look-ups are mocked; all addresses are on loopback."""

import asyncio
import contextlib
import errno
import itertools
import re
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import causalcast
from causalcast.runtime.transport import dialling, resolver
from causalcast.runtime.transport.address import Address
from harness.ports import free_ports
from tests.clock import until
from tests.runtime.cluster import DIALS_US

NEW_NAMES = (f"b{number}.invalid" for number in itertools.count())
"""The process remembers the answer for a name."""


@contextlib.contextmanager
def dead_address(kind, where=("127.0.0.1", 0)):
    with socket.socket() as server, socket.socket() as filler:
        server.bind(where)
        if kind != "refuses":
            server.listen(0 if kind == "drops" else 99)
            # With its backlog full, the kernel drops further attempts.
            filler.connect(server.getsockname())
        yield server.getsockname()


@contextlib.asynccontextmanager
async def dialled(answer, *, after_s=0, dead=None):
    """Let `a` dial `b` by a new name. With `dead`, 127.0.0.2 is a dead address of that kind."""
    loop = asyncio.get_running_loop()
    async with causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, stack="tcb") as b:
        port = Address.parse(b.address).port
        peers = {"b": f"{next(NEW_NAMES)}:{port}"}
        with (
            dead_address(dead, ("127.0.0.2", port)) if dead else contextlib.nullcontext(),
            mock.patch.object(resolver, "ask_resolver", lambda _, tell: loop.call_later(after_s, tell, answer)),
        ):
            async with causalcast.open("a", listen="127.0.0.1:0", peers=peers, stack="tcb") as a:
                yield lambda: a.links()[0]


@pytest.mark.skipif(sys.platform != "linux", reason="needs a second address on loopback")
@pytest.mark.parametrize("kind", ["refuses", "drops", "is mute"])
def test_a_dead_first_address_does_not_keep_a_link_down(run_on, limits, kind):
    limits(HANDSHAKE_S=1_000)
    limits(HANDSHAKE_S=0.5 if kind == "is mute" else 30)

    async def main():
        async with dialled(("127.0.0.2", "127.0.0.1"), dead=kind) as state:
            await until(lambda: state().connected)
            assert (state().reason is None) == (kind != "is mute")

    run_on(main())


def test_a_look_up_may_take_longer_than_every_limit_of_a_link(run_on, limits):
    limits(HANDSHAKE_S=0.4, SILENCE_S=0.4, HEARTBEAT_S=0.1)

    async def main():
        async with dialled(("127.0.0.1",), after_s=0.8) as state:
            await until(lambda: state().connected)

    run_on(main())


def test_an_unknown_name_is_the_reason():
    async def main():
        async with dialled(socket.gaierror(8, "no such name")) as state:
            await until(lambda: state().reason)
            reason = r"b\d+.invalid:\d+ cannot be reached: its name cannot be looked up: no such name"
            assert re.fullmatch(reason, state().reason)

    asyncio.run(main())


def test_look_ups_that_hang_take_one_thread_for_each_name_and_none_of_the_applications(monkeypatch):
    released = threading.Event()
    asked = []
    real = socket.getaddrinfo

    def getaddrinfo(host, *args, **named):
        if not host.endswith(".invalid"):
            return real(host, *args, **named)
        asked.append((host, threading.current_thread().daemon))
        released.wait()
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        hosts = [next(NEW_NAMES) for _ in range(3)]
        peers = {f"p{index}": f"{host}:7400" for index, host in enumerate(hosts)}
        try:
            for _ in range(2):
                async with causalcast.open("a", listen="127.0.0.1:0", peers=peers, stack="tcb"):
                    await until(lambda: len(asked) >= len(hosts))
                    await asyncio.wait_for(asyncio.to_thread(int), 30)
        finally:
            released.set()
        assert sorted(asked) == [(host, True) for host in sorted(hosts)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    asyncio.run(main())


def test_a_member_listens_on_the_last_address_of_its_name_while_the_resolver_fails(run_on):
    async def main():
        name = next(NEW_NAMES)
        for answer in (("127.0.0.1",), socket.gaierror(socket.EAI_AGAIN, "no answer")):
            with mock.patch.object(resolver, "ask_resolver", lambda _, tell, answer=answer: tell(answer)):
                async with causalcast.open("a", listen=f"{name}:0") as group:
                    socket.create_connection(("127.0.0.1", Address.parse(group.address).port)).close()

    run_on(main())


def test_an_address_has_a_time_limit(run_on):
    with dead_address("drops") as dead, pytest.raises(TimeoutError):
        run_on(dialling.connect([(socket.AF_INET, dead)] * 2, 0.1))


def test_a_refusal_is_recognized_beside_an_address_that_this_machine_cannot_use(run_on):
    class WithoutIpv6(socket.socket):
        def connect(self, address):
            if self.family == socket.AF_INET6:
                raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")
            super().connect(address)

    async def main():
        with mock.patch.object(socket, "socket", WithoutIpv6):
            await dialling.connect([(socket.AF_INET6, ("::1", dead[1], 0, 0)), (socket.AF_INET, dead)], 30)

    with dead_address("refuses") as dead, pytest.raises(ConnectionRefusedError):
        run_on(main())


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
