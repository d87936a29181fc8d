"""Without a secret or TLS, nobody gets in from another machine, as another user, or from another application."""

import asyncio
import contextlib
import itertools
import os
import socket
import sys
import threading
import types

import pytest

import causalcast
from causalcast import datatypes
from causalcast.runtime.transport import entry_rules, local_users
from causalcast.runtime.transport.local_users import is_trusted, owner_in_proc, owner_of_socket, prove_write_access
from harness.ports import HOST, free_address, free_range
from tests.clock import run, until

STACKS = ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"]
OTHER_USER = 4321
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the owner of a socket")


@pytest.fixture
def in_two_processes(monkeypatch):
    """Have the two ends of each connection seem to be in different processes."""
    seeming = types.SimpleNamespace(**vars(os) | {"getpid": itertools.count().__next__})
    monkeypatch.setattr(entry_rules, "os", seeming)


@pytest.fixture(params=["netlink", "proc"])
def peers_seem_to_be(request, monkeypatch):
    """Return a function that has each socket which the system knows seem to belong to a user."""

    def pretend(user):
        def by_netlink(*ends):
            return None if request.param == "proc" or owner_of_socket(*ends) is None else user

        def by_proc(*ends, **options):
            assert threading.current_thread().name.startswith("causalcast checks users")
            return None if owner_in_proc(*ends, **options) is None else user

        monkeypatch.setattr(entry_rules, "owner_of_socket", by_netlink)
        monkeypatch.setattr(entry_rules, "owner_in_proc", by_proc)

    return pretend


def hide_proc_and_netlink(monkeypatch, empty):
    monkeypatch.setattr(entry_rules, "owner_of_socket", lambda *_: None)
    monkeypatch.setattr(local_users, "PROC", empty)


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
@pytest.mark.usefixtures("in_two_processes")
@pytest.mark.parametrize("secret", [None, "none", "a secret of 16 bytes"])
@pytest.mark.parametrize("stack", STACKS)
def test_members_of_two_users_need_a_secret(stack, secret, peers_seem_to_be, caplog):
    peers_seem_to_be(OTHER_USER)
    assert run(meet(stack, secret=secret)) == (secret is not None)
    assert (f"does not trust the user {OTHER_USER}" in caplog.text) == (secret is None)


@on_linux
@pytest.mark.usefixtures("in_two_processes")
@pytest.mark.parametrize("stack", STACKS)
def test_members_of_one_user_need_no_secret(stack, peers_seem_to_be):
    peers_seem_to_be(os.geteuid())
    assert run(meet(stack))


@on_linux
@pytest.mark.parametrize("is_one_process", [False, True])
def test_where_linux_names_no_user_only_members_of_one_process_meet(
    is_one_process, request, monkeypatch, tmp_path, caplog
):
    hide_proc_and_netlink(monkeypatch, tmp_path)
    if not is_one_process:
        request.getfixturevalue("in_two_processes")
    assert run(meet("tcb-dynamic")) == is_one_process
    assert ("a secret is needed" in caplog.text) != is_one_process


@on_linux
@pytest.mark.usefixtures("in_two_processes")
@pytest.mark.parametrize(("users", "is_trusted"), [("0 0 4294967295\n", True), ("65534 1000 1\n0 2000 999\n", False)])
def test_nobody_trusts_nobody_only_outside_a_user_namespace(
    users, is_trusted, peers_seem_to_be, monkeypatch, tmp_path, caplog
):
    (tmp_path / "self").mkdir()
    (tmp_path / "self/net").symlink_to("/proc/self/net")
    (tmp_path / "self/uid_map").write_text(users)
    monkeypatch.setattr(local_users, "PROC", tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    peers_seem_to_be(65534)
    assert run(meet("tcb-dynamic")) == is_trusted
    assert ("a secret is needed" in caplog.text) != is_trusted


@on_linux
@pytest.mark.parametrize(
    ("listens", "dials"), [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")]
)
def test_proc_tells_the_owner_of_open_sockets_only(listens, dials):
    try:
        server = socket.create_server((listens, 0), family=socket.AF_INET6 if ":" in listens else socket.AF_INET)
        client = socket.create_connection((dials, server.getsockname()[1]))
    except OSError:
        pytest.skip("loopback has no IPv6 here")
    with server, client:
        assert owner_in_proc(client.getpeername(), client.getsockname(), or_listener=False) is None
        assert owner_in_proc(client.getpeername(), client.getsockname(), or_listener=True) == os.geteuid()
        with server.accept()[0] as accepted:
            ends = accepted.getpeername(), accepted.getsockname()
            user = os.geteuid() or OTHER_USER
            os.fchown(client.fileno(), user, -1)
            assert owner_in_proc(*ends, or_listener=False) == user
            client.close()
            assert owner_in_proc(*ends, or_listener=False) is None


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


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="only root can act as another user")
def test_a_worker_trusts_who_has_proved_that_its_group_may_write_in_the_directory(tmp_path, monkeypatch):
    def prove():
        os.seteuid(OTHER_USER)  # it keeps the groups of this process, of which the user database knows nothing
        try:
            prove_write_access(directory)
        finally:
            os.seteuid(0)
        return is_trusted(OTHER_USER, directory)

    monkeypatch.chdir(tmp_path)
    directory = tmp_path.relative_to(tmp_path)
    tmp_path.chmod(0o750)
    assert not prove()
    tmp_path.chmod(0o770)
    assert prove()
    os.chown(f"user-{OTHER_USER}", 0, 0)
    assert not is_trusted(OTHER_USER, directory)
    assert prove()
    tmp_path.chmod(0o750)
    assert not is_trusted(OTHER_USER, directory)


@on_linux
def test_a_worker_proves_its_write_access_before_its_peer_checks_it(tmp_path, monkeypatch, request):
    request.getfixturevalue("in_two_processes")
    proofs = []
    monkeypatch.setattr(entry_rules, "prove_write_access", proofs.append)
    monkeypatch.setattr(entry_rules, "is_trusted", lambda _, directory: proofs.count(directory) >= 2)
    listen = f"{HOST}:{free_range(2)[0]}"

    async def main():
        async with causalcast.WorkerBus(tmp_path, listen=listen), causalcast.WorkerBus(tmp_path, listen=listen) as bus:
            assert bus.status().connected

    run(main())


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
