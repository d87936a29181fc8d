"""Each of our servers closes without a traceback, and names an address of another machine, on every event loop."""

import asyncio
import contextlib
import errno
import gc
import socket
import sys
import tempfile
from pathlib import Path

import pytest

import causalcast
from causalcast.daemon.control import LeaveRequest, answering
from causalcast.runtime.transport.address import Address
from causalcast.store.config import Config
from causalcast.store.errors import StoreError
from causalcast.store.server.clients.listeners import Listeners
from harness.ports import HOST, free_port
from tests.clock import until
from tests.mqtt.nodes import MqttNode
from tests.runtime.certificates import Files

OF_NO_MACHINE = "192.0.2.7"
"""An address for documentation. The tests only try to listen on it."""


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    return pytest.importorskip(request.param).run


class Dismissing(asyncio.Protocol):
    def connection_made(self, transport):
        transport.close()


@contextlib.asynccontextmanager
async def member(_, **options):
    async with causalcast.open("a", listen=f"{HOST}:0", **options) as group:
        yield HOST, Address.parse(group.address).port


def member_with_tls(folder):
    return member(folder, tls=Files(folder).tls("a"))


@contextlib.asynccontextmanager
async def store_port(_):
    port = free_port()
    async with contextlib.aclosing(Listeners(Config(), Dismissing)) as listeners:
        await listeners.open(HOST, port, None)
        yield HOST, port


@contextlib.asynccontextmanager
async def store_socket(folder):
    config = Config()
    config.fixed["unixsocket"] = str(folder / "socket")
    async with contextlib.aclosing(Listeners(config, Dismissing)) as listeners:
        await listeners.open(HOST, None, None)
        yield config.fixed["unixsocket"]


@contextlib.asynccontextmanager
async def control_socket(folder):
    async with causalcast.open("a", listen=f"{HOST}:0") as group, answering(group, folder / "socket", LeaveRequest()):
        yield str(folder / "socket")


@contextlib.asynccontextmanager
async def broker(folder):
    node = await MqttNode("hq", folder, []).start()
    try:
        yield HOST, node.port
    finally:
        await node.stop()


def has_ended(caller):
    try:
        while caller.recv(4096, socket.MSG_DONTWAIT):
            pass
    except OSError as error:
        return not isinstance(error, BlockingIOError)
    return True


@pytest.mark.parametrize("server", [member, member_with_tls, store_port, store_socket, control_socket, broker])
def test_a_connection_that_arrives_in_any_turn_before_the_close_ends_without_a_traceback(run, server, monkeypatch):
    faults = []

    async def main(folder, turns):
        asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.append(context))
        with contextlib.ExitStack() as exits:
            async with server(folder) as address:
                caller = exits.enter_context(socket.socket(socket.AF_UNIX if type(address) is str else socket.AF_INET))
                caller.connect(address)
                caller.shutdown(socket.SHUT_WR)
                for _ in range(turns):
                    await asyncio.sleep(0)
            await until(lambda: has_ended(caller) or (gc.collect() and faults))

    gc.collect()
    monkeypatch.setattr(sys, "unraisablehook", lambda each: faults.append(repr(each.exc_value)))
    for turns in range(5):
        with tempfile.TemporaryDirectory() as folder:  # its name is short enough for a socket
            run(main(Path(folder), turns))
    gc.collect()
    assert not faults


def test_a_control_request_that_is_cancelled_at_exit_closes_its_connection_without_a_traceback(run):
    faults = []

    async def main(folder, caller):
        asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.append(context))
        async with control_socket(folder) as address:
            earlier = asyncio.all_tasks()
            caller.connect(address)
            await until(lambda: asyncio.all_tasks() - earlier)
            await asyncio.sleep(0)
            (handler,) = asyncio.all_tasks() - earlier
            handler.cancel()  # as `asyncio.run` does with the tasks that are left
            await until(lambda: has_ended(caller))

    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as caller:
        run(main(Path(folder), caller))
    assert not faults


def test_an_address_of_another_machine_has_its_error_number(run):
    async def main():
        with pytest.raises(OSError, match="ssign requested address") as raised:
            await causalcast.open("a", listen=f"{OF_NO_MACHINE}:7400").__aenter__()
        assert raised.value.errno == errno.EADDRNOTAVAIL
        with pytest.raises(StoreError, match="ssign requested address; change --port or --bind"):
            await Listeners(Config(), Dismissing).open(OF_NO_MACHINE, 7400, None)

    run(main())
