"""A copy of a journal at a new address is refused, or with a pin isolated, until its move is confirmed."""

import asyncio
import os
import shutil

import msgspec
import pytest

import causalcast
from causalcast.cli.members.admin import moved
from causalcast.runtime.api import address_pin
from causalcast.runtime.journal.database import LastAddress
from causalcast.support.birth_time import birth_time_ns
from harness.ports import free_address
from tests.clock import run, until
from tests.runtime.internals import ask_control


class Places:
    """The members `r` and `r.a`. The journal of `r` is copied; `r.a` has the address of the copy among its peers."""

    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        self.where = {place: free_address() for place in ("r", "r.a", "copy")}

    def open(self, place, *, finds="r", **options):
        name = "r.a" if place == "r.a" else "r"
        others = {"peers": {"r.a": self.where["r.a"]} if name == "r" else {"r": self.where[finds]}}
        if self.stack == "locamu":
            others = {"join": () if name == "r" else self.where["r"]}
        options = {"listen": self.where[place], "journal": self.folder / place, "send_only": True} | options
        return causalcast.open(name, stack=self.stack, **others, **options)

    async def prepare(self, **options):
        async with self.open("r", **options) as first, self.open("r.a") as second:
            await first.broadcast(b"1")
            await until(lambda: second.status().deliveries)
        shutil.copy(self.folder / "r", self.folder / "copy")


@pytest.mark.parametrize("stack", ["tcb-dynamic", "tcb", "locamu"])
def test_a_pinned_copy_works_alone_until_its_move_is_confirmed(tmp_path, stack):
    places = Places(tmp_path, stack)

    async def main():
        await places.prepare(pin_address=True)
        async with places.open("r.a", finds="copy") as other:
            async with places.open("copy") as copy:
                await copy.broadcast(b"2")
            async with places.open("copy") as copy:
                reader, writer = await asyncio.open_connection(*copy.address.split(":"))
                assert b"r is isolated" in await reader.read()
                writer.close()
                await asyncio.sleep(8)
                assert places.where["r"] in copy.status().isolation
                assert (other.status().connected, other.status().deliveries) == (0, 0)
                assert (await ask_control(copy, "moved")).moved
                await until(lambda: other.status().deliveries == 1)
                assert not await copy.confirm_move()
            async with places.open("copy", pin_address=True) as copy:
                await until(lambda: copy.status().connected)

    run(main())


@pytest.mark.parametrize("stack", ["tcb-dynamic", "tcb", "locamu", "vcube-ps"])
def test_an_unpinned_copy_is_refused_and_unchanged_until_its_move_is_confirmed(tmp_path, stack):
    places = Places(tmp_path, stack)

    def files():
        return {each.name: each.read_bytes() for each in tmp_path.glob("copy*")}

    async def main():
        await places.prepare()
        before = files()
        with pytest.raises(causalcast.JournalError, match=r"is a copy.*causalcast moved --journal.*--pin-address"):
            await places.open("copy").__aenter__()
        assert files() == before
        async with places.open("copy", pin_address=True) as staging:
            assert staging.status().isolated
        moved(journal=tmp_path / "copy")
        async with places.open("r.a", finds="copy"), places.open("copy") as copy:
            await until(lambda: copy.status().connected)

    run(main())


def test_a_copy_with_the_same_inode_number_is_refused_but_the_same_file_with_another_owner_is_not(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(address_pin, "inode_of", lambda _: 13)  # each new volume hands out the same numbers
    places = Places(tmp_path, "tcb-dynamic")

    async def main():
        await places.prepare()
        if not birth_time_ns(tmp_path / "r"):
            pytest.skip("this file system records no birth times")
        with pytest.raises(causalcast.JournalError, match="is a copy"):
            await places.open("copy").__aenter__()
        os.chown(tmp_path / "r", os.geteuid() or 4321, -1)
        (tmp_path / "r").replace(tmp_path / "copy")
        async with places.open("r.a"), places.open("copy") as copy:
            await until(lambda: copy.status().connected)

    run(main())


def test_the_recorded_address_is_readable_with_and_without_the_birth_time():
    class WithoutBirth(msgspec.Struct, array_like=True):
        address: str
        pinned: bool
        inode: int = 0

    encode, decode = msgspec.msgpack.encode, msgspec.msgpack.decode
    assert decode(encode(LastAddress("a:1", True, 13, 7)), type=WithoutBirth) == WithoutBirth("a:1", True, 13)
    assert decode(encode(WithoutBirth("a:1", True, 13)), type=LastAddress) == LastAddress("a:1", True, 13, 0)


def test_a_copy_at_the_same_address_goes_on_and_is_the_original_from_then_on(tmp_path):
    places = Places(tmp_path, "tcb-dynamic")

    async def main():
        await places.prepare()
        for listen in places.where["r"], places.where["copy"]:
            async with places.open("r.a"), places.open("copy", listen=listen) as copy:
                await until(lambda: copy.status().connected)

    run(main())


def test_the_same_file_at_a_new_address_goes_on_and_warns_once(tmp_path, caplog):
    places = Places(tmp_path, "tcb-dynamic")

    async def main():
        await places.prepare()
        (tmp_path / "r").replace(tmp_path / "copy")
        async with places.open("r.a"):
            for _ in range(2):
                async with places.open("copy") as copy:
                    await until(lambda: copy.status().connected)

    run(main())
    assert sum(f"was last used at {places.where['r']}, not at" in each for each in caplog.messages) == 1


def test_the_same_settings_on_another_machine_are_a_new_address(tmp_path, monkeypatch):
    async def is_isolated(machine, **options):
        monkeypatch.setattr("socket.gethostname", lambda: machine)
        async with causalcast.open("a", journal=tmp_path / "j", listen="127.0.0.1:0", **options) as group:
            return group.status().isolated

    async def main():
        assert not await is_isolated("production", advertise=":7400")
        assert await is_isolated("staging", advertise=":7400", pin_address=True)
        assert not await is_isolated("production", advertise="0.0.0.0:7400", pin_address=True)
        assert await is_isolated("staging", advertise=":7400")

    run(main())


def test_a_copy_that_would_have_to_join_anew_is_refused_until_its_move_is_confirmed(tmp_path):
    async def main():
        async with causalcast.open("a", listen="127.0.0.1:0") as contact:
            settings = {"join": contact.address, "journal": tmp_path / "j", "pin_address": True}
            async with causalcast.open("b", listen=free_address(), **settings) as member:
                await member.leave(0.5)
            with pytest.raises(causalcast.JournalError, match="causalcast moved --journal"):
                await causalcast.open("b", listen=free_address(), **settings).__aenter__()
            moved(journal=tmp_path / "j")
            async with causalcast.open("b", listen=free_address(), send_only=True, **settings) as member:
                assert member.identity in contact.members
                with pytest.raises(causalcast.JournalError, match="has it open"):
                    moved(journal=tmp_path / "j")

    run(main())
