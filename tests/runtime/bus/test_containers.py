"""Workers in containers need no checklist, and among workers the absence of others is normal."""

import asyncio
import logging
import shutil
import socket
import subprocess
import sys

import pytest

import causalcast
from causalcast import LastHolderError, WorkerBus
from causalcast.runtime.bus.shared_slots import SharedSlots
from causalcast.support.birth_time import birth_time_ns
from causalcast.testing import Cluster
from tests.runtime.bus.workers import STACKS, assert_all_hear_each_other
from tests.runtime.internals import crash_bus, flush_if_connected, group_of, settings_of

SECRET = "django-insecure-3k!x%9#q&w_0123456789"


def now():
    return asyncio.get_running_loop().time()


@pytest.fixture
def play():
    with Cluster(1) as cluster:
        yield lambda story: cluster.run(story(cluster.network), 1000)


def worker(folder, host, join=("one:7400", "two:7400"), **options):
    return WorkerBus(folder / host, listen=f"{host}:7400", join=join, **{"machine": host} | options)


@pytest.mark.parametrize("stack", STACKS)
def test_a_lone_worker_closes_at_once_if_it_has_had_a_reader_and_raises_if_it_has_only_sent(stack, play, tmp_path):
    async def story(_):
        async with worker(tmp_path, "one", stack=stack) as bus:
            async with bus.subscribe("lobby"):
                await bus.publish("lobby", b"")
            began = now()
        assert now() - began < 1
        with pytest.raises(LastHolderError):
            async with worker(tmp_path, "one", stack=stack) as bus:
                await bus.publish("lobby", b"")

    play(story)


@pytest.mark.parametrize("stack", STACKS)
def test_a_worker_with_a_reader_and_a_connection_waits_for_its_last_publication(stack, play, tmp_path):
    async def story(network):
        one, two = [await worker(tmp_path, host, stack=stack).__aenter__() for host in ("one", "two")]
        async with one.subscribe("lobby"), two.subscribe("lobby") as messages:
            await asyncio.sleep(5)
            network.stall("one", "two", 2)
            await one.publish("lobby", b"last")
            began = now()
            await one.close()
            assert now() - began >= 2
            assert (await anext(messages)).payload == b"last"
        await two.close()

    play(story)


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("dead_s", [0, 2])
def test_a_sender_does_not_wait_for_a_process_that_has_hung_up(stack, dead_s, play, tmp_path):
    async def story(network):
        server, view = [await worker(tmp_path, "one", (), stack=stack).__aenter__() for _ in range(2)]
        await asyncio.sleep(5)
        await crash_bus(server, network)
        await asyncio.sleep(dead_s)
        await view.publish("lobby", b"")
        began = now()
        assert not await flush_if_connected(view)
        assert now() - began < 1.1
        await view.close(0)

    play(story)


@pytest.mark.parametrize("stack", STACKS)
def test_workers_whose_host_names_have_no_address_are_dialled_where_they_were_seen(stack, play, tmp_path, caplog):
    async def story(network):
        workers = []
        for host in ("one", "two", "three", "two", "three"):
            network.names[f"pod-{host}"] = []
            bus = worker(tmp_path, host, "one:7400", stack=stack, advertise=f"pod-{host}:7400")
            workers.append(await bus.__aenter__())
        await asyncio.sleep(20)
        assert [len(group_of(each).connected()) for each in workers] == [4] * 5 or stack != "tcb-dynamic"
        await workers.pop(0).close()
        await assert_all_hear_each_other(workers)
        assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == []

    play(story)


@pytest.mark.parametrize("stack", STACKS)
def test_containers_that_start_before_their_service_lists_them_meet_within_seconds(stack, play, tmp_path):
    async def story(network):
        workers = []
        for host in ("one", "two"):
            network.names["web"] = [host]
            workers.append(await worker(tmp_path, host, "web:7400", stack=stack).__aenter__())
            network.divide({"two": 1})
        network.names["web"] = ["one", "two"]
        network.divide({})
        await asyncio.sleep(8)
        assert all(group_of(each).connected() for each in workers)

    play(story)


@pytest.mark.parametrize("is_marked", [True, False], ids=["folder of this release", "folder of 0.9.0"])
def test_a_copied_folder_locks_nobody_out_and_the_original_keeps_its_name(is_marked, play, tmp_path, monkeypatch):
    async def start(host, host_name):
        monkeypatch.setattr(socket, "gethostname", lambda: host_name)
        return await worker(tmp_path, host, machine=None).__aenter__()

    async def story(_):
        await (await start("one", "builder")).close()
        if not is_marked:
            (tmp_path / "one/bus/inode").unlink()
        shutil.copytree(tmp_path / "one", tmp_path / "two")
        workers = [await start("one", "renamed"), await start("two", "second")]
        assert [each.name for each in workers] == ["builder-7400-0", "second-7400-0"]
        await assert_all_hear_each_other(workers)

    play(story)


def test_a_copied_folder_with_the_same_inode_number_takes_a_new_name(tmp_path):
    def name(folder, default):
        return SharedSlots(tmp_path / folder, str).machine(None, default)

    (tmp_path / "one/bus").mkdir(parents=True)
    assert name("one", "builder") == "builder"
    if not (born := birth_time_ns(tmp_path / "one/bus/machine")):
        pytest.skip("this file system records no birth times")
    shutil.copytree(tmp_path / "one", tmp_path / "two")
    (tmp_path / "two/bus/inode").write_text(str((tmp_path / "two/bus/machine").stat().st_ino))
    (tmp_path / "two/bus/birth").write_text(str(born - 10**9))  # both files may be from one tick of the kernel's clock
    assert [name("one", "renamed"), name("two", "second"), name("two", "third")] == ["builder", "second", "second"]


IMAGE = """
mount -t tmpfs none "$1" && cd "$1" && mkdir image one two upper-one upper-two work-one work-two || exit 77
name() { "$0" -c "$program" "$@"; }
start() { mount -t overlay none -o "lowerdir=image,upperdir=upper-$1,workdir=work-$1" "$1" || exit 77; name "$@"; }
program=$2
name image builder
start one first
start two second
umount one
start one renamed
name image rebooted
"""
NAME = """
import sys
from causalcast.runtime.bus.shared_slots import SharedSlots
slots = SharedSlots(sys.argv[1], str)
slots.try_turn()
print(slots.machine(None, sys.argv[2]))
"""


def test_containers_on_overlayfs_do_not_take_the_name_in_their_image_and_keep_their_own_at_a_restart(tmp_path):
    apart = ["unshare", "--map-root-user", "--mount"]
    if shutil.which("unshare") is None or subprocess.run([*apart, "true"], check=False).returncode:
        pytest.skip("this user cannot have mounts of its own")
    line = [*apart, "sh", "-c", IMAGE, sys.executable, tmp_path, NAME]
    done = subprocess.run(line, check=False, stdout=subprocess.PIPE, text=True)
    if done.returncode == 77:
        pytest.skip("this user cannot mount overlayfs")
    assert done.stdout.split() == ["builder", "first", "second", "first", "builder"]


def test_a_secret_can_be_given_as_text_and_shows_nowhere(play, tmp_path, caplog):
    (tmp_path / "secret").write_text(SECRET + "\n")
    (tmp_path / "secret").chmod(0o600)

    async def story(_):
        one = await worker(tmp_path, "one", secret=SECRET).__aenter__()
        two = await worker(tmp_path, "two", secret_file=tmp_path / "secret").__aenter__()
        await assert_all_hear_each_other([one, two])
        with pytest.raises(causalcast.JoinError, match=r"the same secret(?! file)") as refusal:
            await causalcast.Bus("c", listen="c:7400", join="one:7400", secret=SECRET[::-1].encode()).__aenter__()
        with pytest.raises(causalcast.SecretError, match="at least 16 bytes") as too_short:
            await worker(tmp_path, "three", secret=SECRET[:15]).__aenter__()
        shown = f"{caplog.text} {one.status()!r} {settings_of(group_of(one))!r} {refusal.value} {too_short.value}"
        assert SECRET[:15] not in shown
        assert SECRET[::-1] not in shown

    caplog.set_level(logging.DEBUG, "causalcast")
    play(story)
    with pytest.raises(ValueError, match="only one"):
        worker(tmp_path, "one", secret=SECRET, secret_file="secret")
    with pytest.raises(TypeError, match=r"not a list$"):
        worker(tmp_path, "one", secret=[SECRET])


def test_a_secret_that_is_not_utf_8_equals_its_bytes_or_is_refused_without_being_shown(play, tmp_path):
    async def story(_):
        one = await worker(tmp_path, "one", secret=SECRET + "\udc80").__aenter__()
        two = await worker(tmp_path, "two", secret=SECRET.encode() + b"\x80").__aenter__()
        await assert_all_hear_each_other([one, two])
        with pytest.raises(causalcast.SecretError, match="lone surrogate") as refusal:
            await worker(tmp_path, "three", secret=SECRET + "\ud800").__aenter__()
        assert SECRET not in repr((refusal.value, refusal.value.__context__))

    play(story)
