"""Journals that killed members of `tcb` left in release 0.1.0 change to `tcb-dynamic`."""

import asyncio
import tarfile
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

import causalcast
from causalcast.audit import assert_causal
from harness.ports import free_address
from tests.runtime.cluster import Application, run

STORED = Path(__file__).parents[2] / "compat" / "stored" / "0.1.0" / "journals" / "tcb.tar.gz"


def test_the_group_goes_on_and_admits_a_member(tmp_path: Path) -> None:
    with tarfile.open(STORED) as archive:
        archive.extractall(tmp_path)

    async def main() -> None:
        addresses = {name: free_address() for name in ("london", "paris", "tokyo")}
        async with AsyncExitStack() as exits:
            apps = []
            for name, listen in addresses.items():
                peers = {peer: address for peer, address in addresses.items() if peer != name}
                journal = tmp_path / f"{name}.journal"
                group = causalcast.open(
                    name, listen=listen, peers=peers, stack="tcb-dynamic", journal=journal, trace=tmp_path
                )
                apps.append(Application(await exits.enter_async_context(group)))
            rome = causalcast.open("rome", listen="127.0.0.1:0", join=addresses["paris"], trace=tmp_path)
            apps.append(Application(await exits.enter_async_context(rome)))
            tags = {await app.group.broadcast(b"changed") for app in apps}
            for app in apps:
                await app.until(lambda each: tags <= set(each.stable))
        await asyncio.gather(*(app.finished() for app in apps))

    run(main())
    assert_causal(tmp_path, grace=0)


def test_a_journal_with_topics_stays_with_tcb(tmp_path: Path) -> None:
    def member(stack: str | None) -> causalcast.Group:
        return causalcast.open("a", listen="127.0.0.1:0", stack=stack, journal=tmp_path / "journal", trace=tmp_path)

    async def main() -> None:
        async with member("tcb") as group:
            await group.broadcast(b"", "news")
        with pytest.raises(causalcast.JournalError, match=r"'news'.* still opens with 'tcb'"):
            await member("tcb-dynamic").__aenter__()
        async with member(None) as group:
            assert (await group.broadcast(b"", "news")).counter == 2

    run(main())
