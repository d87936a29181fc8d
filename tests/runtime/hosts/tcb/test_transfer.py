"""A joiner's copy of the state goes on where its connection broke."""

import asyncio
import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from causalcast import JoinError
from causalcast.runtime.hosts.state import StateTable, TableCopy
from causalcast.runtime.hosts.tcb import transfer
from causalcast.runtime.links.rpc import Fetch
from causalcast.runtime.transport.frames import LinkError
from harness.ports import free_address
from harness.proxy import Proxy
from tests.clock import until
from tests.runtime.cluster import run
from tests.runtime.counters import counters
from tests.runtime.internals import host_of


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(st.lists(st.tuples(st.integers(0, 6), st.integers(0, 6), st.integers(0, 6))))
def test_every_chunk_comes_once_and_in_order_wherever_the_connections_break(limits, breaks):
    table = StateTable()
    table.load((f"k{number}", b"v") for number in range(20))
    limits(STATE_CHUNK_ROWS=1)
    held, got = transfer.StateTransfer(TableCopy(table), 0), []
    for written, arrived, late in [*breaks, (30, 30, 0)]:
        held.seek(Fetch("rows", 1, len(got)))
        sent = [held.next(count - max(min(count, arrived) - late, 0)) for count in range(min(written, 21 - len(got)))]
        got += sent[:arrived]
    assert [key for chunk in got for key, _, _ in chunk.parts] == [key for key, _ in held.copy.rows()]
    assert [chunk.last for chunk in got] == [False] * 20 + [True]


def test_a_request_that_comes_late_takes_no_changes_away():
    table = StateTable()
    held = transfer.StateTransfer(TableCopy(table), 0)
    for number, part in enumerate(("rows", "changes", "changes"), 1):
        held.seek(Fetch(part, number))
    table.write("late", b"1")
    for fetch in (Fetch("changes", 2), Fetch("changes", 3, 5), Fetch("changes", 4, 1), Fetch("rest", 4)):
        with pytest.raises(LinkError):
            held.seek(fetch)
    assert held.copy.changed == {"late": b"1"}


@pytest.mark.parametrize("compression", ["never", "always"])
@pytest.mark.parametrize("kind", ["apply", "take_state"])
def test_a_copy_under_load_gets_through_connections_that_each_carry_a_part_of_it(compression, kind, caplog, limits):
    # A reset drops what the proxy's kernel has not sent yet, which is most of the bytes. A chunk must fit in the rest.
    limits(STATE_CHUNK_BYTES=32 * 1024)

    async def main():
        state, taken = random.Random(1).randbytes(2_000_000), []
        proxy = Proxy(listen := free_address())
        proxy.cuts_back_after = 700_000
        gives = {"apply": None, "give_state": lambda: state} if kind == "take_state" else {}
        takes = {"apply": None, "take_state": taken.append} if kind == "take_state" else {}
        async with counters() as members:
            a = await members.open("a", listen=listen, advertise=(door := await proxy.start()), **gives)

            async def work():
                async for _ in a if gives else ():
                    pass

            async def change():
                a.state.update(large=state[:900_000], **{f"k{n}": state[n::100] for n in range(100)})
                for number in range(10**9):
                    await a.broadcast(b"%d" % (number % 7))
                    await asyncio.sleep(0.002)

            task = asyncio.create_task(work() if gives else change())
            b = await members.open("b", join=door, compression=compression, **takes)
            task.cancel()
            await until(lambda: taken == [state] if gives else a.state == b.state)
        await proxy.stop()

    run(main())
    assert caplog.text.count("will resume its join") >= 2
    assert "tries again" not in caplog.text


def test_a_joiner_gives_up_on_a_link_that_stays_down_and_its_contact_drops_the_copy(limits):
    limits(RESUME_S=20)

    async def main():
        async with counters() as members:
            a = await members.open("a")
            a.state["large"] = bytes(8_000_000)
            proxy = Proxy(a.address)
            joining = asyncio.create_task(members.open("b", join=await proxy.start()))
            while not host_of(a).table.copies:
                await asyncio.sleep(0)
            await proxy.stop()
            with pytest.raises(JoinError, match="cannot be reached"):
                await joining
            assert host_of(a).table.copies
            await asyncio.sleep(40)
            assert not host_of(a).table.copies

    run(main(), 90)
