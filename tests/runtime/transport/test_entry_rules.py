"""Without a secret or TLS, nobody gets in from another machine, as another user, or from another application."""

import asyncio
import contextlib
import os
import socket
import sys

import pytest

import causalcast
from causalcast import datatypes
from causalcast.runtime.transport import entry_rules
from causalcast.runtime.transport.local_users import is_trusted, owner_of_socket
from harness.ports import HOST, free_address, free_range
from tests.clock import run, until

STACKS = ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"]
OTHER_USER = 4321
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the owner of a socket")


@pytest.fixture
def as_another_user(monkeypatch):
    """Have each socket that the system knows seem to belong to another user."""

    def owner(*ends):
        return None if owner_of_socket(*ends) is None else OTHER_USER

    monkeypatch.setattr(entry_rules, "owner_of_socket", owner)


async def meet(stack, **options):
    """Return whether two members on loopback connect."""
    at = {"r": free_address(), "r.a": free_address()}
    ways = [{"peers": at}] * 2 if stack == "vcube-ps" else [{}, {"join": at["r"]}]
    first, second = (
        causalcast.open(n, listen=at[n], stack=stack, **way, **options) for n, way in zip(at, ways, strict=True)
    )
    async with contextlib.AsyncExitStack() as exits:
        for group in first, second:
            exits.push_async_callback(group.close, 0)
        with contextlib.suppress(causalcast.JoinError, TimeoutError):
            async with asyncio.timeout(20):
                await asyncio.gather(first.__aenter__(), second.__aenter__())
                await until(lambda: first.status().connected)
                return True
    return False


@pytest.mark.parametrize("host", ["0.0.0.0", ""])
@pytest.mark.parametrize("stack", STACKS)
def test_a_member_beyond_loopback_does_not_start_without_a_secret_and_frees_its_port(stack, host):
    port = free_address().rpartition(":")[2]

    async def main():
        with pytest.raises(causalcast.SecretError, match=r"--secret-file.*`none`"):
            await causalcast.open("a", listen=f"{host}:{port}", stack=stack).__aenter__()
        async with causalcast.open("a", listen=f"{HOST}:{port}", stack=stack) as group:
            assert not group.status().exposure

    run(main())


@pytest.mark.parametrize("worker", [causalcast.WorkerBus, datatypes.worker])
def test_nor_does_a_worker(worker, tmp_path):
    async def main():
        with pytest.raises(causalcast.SecretError):
            await worker(tmp_path, listen=f"0.0.0.0:{free_range(2)[0]}").__aenter__()

    run(main())


@on_linux
@pytest.mark.usefixtures("as_another_user")
@pytest.mark.parametrize("secret", [None, "none", "a secret of 16 bytes"])
@pytest.mark.parametrize("stack", STACKS)
def test_members_of_two_users_need_a_secret(stack, secret, caplog):
    assert run(meet(stack, secret=secret)) == (secret is not None)
    assert (f"does not trust the user {OTHER_USER}" in caplog.text) == (secret is None)


@on_linux
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_the_system_tells_the_owner_of_open_sockets_only(host):
    try:
        server = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError:
        pytest.skip("loopback has no IPv6 here")
    with server, socket.create_connection(server.getsockname()[:2]) as client, server.accept()[0]:
        ends = client.getsockname(), client.getpeername()
        assert owner_of_socket(server.getsockname()) == owner_of_socket(*ends) == os.geteuid()
        if os.geteuid() == 0:
            os.fchown(client.fileno(), OTHER_USER, -1)
            assert (owner_of_socket(*ends), owner_of_socket(*reversed(ends))) == (OTHER_USER, 0)
        client.close()
        assert owner_of_socket(*ends) is None


@on_linux
def test_a_worker_trusts_who_may_write_in_its_directory(tmp_path):
    assert is_trusted(0, None)
    assert is_trusted(os.geteuid(), None)
    for mode, trusts in (0o755, False), (0o775, False), (0o777, True):
        tmp_path.chmod(mode)
        assert is_trusted(OTHER_USER, tmp_path) == trusts


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc"])
def test_workers_of_two_directories_on_one_range_of_ports_stay_apart(stack, tmp_path):
    listen = f"{HOST}:{free_range(6)[0]}"
    (tmp_path / "shop").mkdir()
    (tmp_path / "link").symlink_to("shop")

    async def start(name):
        return await causalcast.WorkerBus(tmp_path / name, listen=listen, stack=stack).__aenter__()

    async def read(bus, got):
        async with bus.subscribe("lobby", on_gap=id) as messages:
            async for message in messages:
                got.add(message.payload)

    async def main():
        recycled, shops = await start("shop"), [await start("link")]
        clinics = [await start("clinic")]
        await recycled.close()
        clinics.append(await start("clinic"))
        shops.append(await start("shop"))
        got = {bus: set() for bus in (*shops, *clinics)}
        readers = [asyncio.create_task(read(*each)) for each in got.items()]
        for _ in range(90):
            await shops[0].publish("lobby", b"shop")
            await clinics[0].publish("lobby", b"clinic")
            await asyncio.sleep(1)
        for reader, bus in zip(readers, got, strict=True):
            reader.cancel()
            await bus.close(0)
        return list(got.values())

    assert run(main()) == [{b"shop"}] * 2 + [{b"clinic"}] * 2
