"""Links between members that come and go: who dials, what survives, and what one who is gone is told."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest

from causalcast.runtime.limits import COALESCE_S
from causalcast.runtime.links.dynamic_mesh import DynamicMesh, MemberLink
from causalcast.runtime.links.link import DurableLink
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import EVICTED, LEAVING, LinkError, data_frame
from causalcast.runtime.transport.identity import Identity
from tests import clock
from tests.clock import TURN_S, until
from tests.runtime.cluster import run
from tests.runtime.internals import connections_of, transport_of, unsent_frames


class Node:
    """Remembers what comes, and wants nobody."""

    def __init__(self, name: str, incarnation: int = 0) -> None:
        me = Identity("g", name, "", "tcb-dynamic", 65_536, incarnation or ord(name))
        self.mesh = DynamicMesh(self, me, Address("127.0.0.1", 0), None, None)
        self.membership = self
        self.got: list[bytes] = []
        self.gone: list[str] = []
        self.out: list[str] = []

    def received(self, link: DurableLink, bodies: Sequence[bytes]) -> None:
        self.got += bodies

    def links_changed(self) -> None: ...

    def outdated(self, peer: str, reason: str) -> None: ...

    def met(self, link: DurableLink) -> None: ...

    def departed(self, link: DurableLink) -> None:
        self.gone.append(link.peer)

    is_member = False

    def expelled(self, link: MemberLink) -> None:
        self.out.append(link.peer)

    def may_write(self) -> bool:
        return True

    def may_read(self, link: DurableLink) -> bool:
        return True

    def is_wanted(self, name: str) -> bool:
        return False

    def send(self, name: str, body: bytes) -> None:
        link = self.mesh.link_to(name)
        assert link is not None
        link.push(data_frame(link.next_number, body))
        self.mesh.flush_soon()

    def knows(self, other: Node) -> None:
        self.mesh.learn(other.mesh.me.name, f"{other.mesh.me.incarnation:x}@{other.mesh.address}")

    def break_all(self) -> None:
        for connection in connections_of(self.mesh).values():
            connection.drop(LinkError("reset"))


@asynccontextmanager
async def nodes(names: str) -> AsyncIterator[list[Node]]:
    made = [Node(name) for name in names]
    for node in made:
        await node.mesh.start()
    yield made
    for node in made:
        await node.mesh.close()


def test_both_begin_at_once_and_nothing_is_lost_or_repeated() -> None:
    async def main() -> None:
        for turn in range(20):
            async with nodes("ab") as (a, b):
                a.knows(b)
                b.knows(a)
                for number in range(5):
                    a.send("b", b"%d" % number)
                    b.send("a", b"%d" % number)
                    await asyncio.sleep(0.0005 * turn)
                await until(lambda: len(a.got) == len(b.got) == 5)
                assert a.got == b.got == [b"%d" % number for number in range(5)]
                assert [node.mesh.links[peer].dialling is not None for node, peer in ((a, "b"), (b, "a"))].count(
                    True
                ) == 1

    run(main())


async def writes(sending: Sequence[bool]) -> list[tuple[int, int]]:
    """After a quiet time a node sends in these turns. Returns the turn and the number of messages of each write."""
    async with nodes("ab") as (a, b):
        a.knows(b)
        a.send("b", b"hello")
        await until(lambda: b.got and not a.mesh.links["b"].unacknowledged)
        made, unsent, waiting = [], unsent_frames(a.mesh.links["b"]), 0
        for turn, sends in enumerate([*sending, False, False]):
            if waiting and not unsent:
                made.append((turn, waiting))
            if sends:
                a.send("b", b"%d" % turn)
            waiting = len(unsent)
            await asyncio.sleep(0)
        await until(lambda: b.got[1:] == [b"%d" % turn for turn, sends in enumerate(sending) if sends])
        return made


def test_a_quiet_node_writes_in_the_next_turn_and_a_series_at_its_first_pause() -> None:
    assert clock.run(writes([True])) == [(1, 1)]
    assert clock.run(writes([True] * 4)) == [(1, 1), (5, 3)]


def test_a_message_in_every_turn_makes_few_writes_and_none_waits_long() -> None:
    turns = [turn for turn, _ in clock.run(writes([True] * 100))]
    pauses = [later - earlier for earlier, later in pairwise(turns)]
    assert min(pauses[:-1]) > COALESCE_S / TURN_S / 2
    assert max(pauses) <= COALESCE_S / TURN_S + 1


def test_a_link_of_one_who_is_not_known_yet_goes_on_where_it_was() -> None:
    async def main() -> None:
        async with nodes("ab") as (a, b):
            a.knows(b)
            a.send("b", b"first")
            await until(lambda: b.got == [b"first"] and not a.mesh.links["b"].unacknowledged)
            b.break_all()
            a.send("b", b"second")
            await until(lambda: b.got == [b"first", b"second"])

    run(main())


@pytest.mark.parametrize("connected", [True, False])
def test_who_is_let_go_of_is_told_why_now_or_when_it_comes_back(connected: bool) -> None:
    async def main() -> None:
        async with nodes("abc") as (a, b, c):
            for each in (b, c):
                each.knows(a)
                each.send("a", b"hello")
            await until(lambda: len(a.got) == 2)
            if not connected:
                a.break_all()
            a.mesh.drop_link("b", EVICTED)
            a.mesh.drop_link("c", LEAVING)
            await until(lambda: b.out == ["a"] and c.gone == ["a"])
            assert a.mesh.links == {}

    run(main())


def test_a_name_is_one_life_and_what_makes_no_sense_is_not_believed(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with nodes("ab") as (a, b):
            b.knows(a)
            b.send("a", b"hello")
            await until(lambda: a.got == [b"hello"])
            other = Node("b", 99)
            with pytest.raises(LinkError, match="the name 'b' is or was another member's"):
                await other.mesh.introduce(a.mesh.address)
            for address in ("", "x", "zz@127.0.0.1:1", "1@127.0.0.1:0", "1@:7", "62@127.0.0.1:70000"):
                a.mesh.learn("d", address)
            assert a.mesh.link_to("d") is None
            a.mesh.learn("b", "63@127.0.0.1:1")
            assert a.mesh.where("b") == b.mesh.where("b") or a.mesh.where("b").startswith("62@")

    run(main())
    assert "a: no member has reported the address of d" in caplog.text
    assert "a: cannot use the address that was reported for b: the name 'b' is or was another member's" in caplog.text


def test_a_write_to_a_transport_that_a_reset_has_closed_raises_nothing_and_is_repeated() -> None:
    def refuse(_data: bytes) -> None:
        raise RuntimeError("the handler is closed")  # as uvloop does

    async def main() -> None:
        async with nodes("ab") as (a, b):
            a.knows(b)
            a.send("b", b"first")
            await until(lambda: b.got)
            (connection,) = connections_of(a.mesh).values()
            transport_of(connection).write = refuse
            a.send("b", b"second")
            a.mesh.flush()
            a.break_all()
            await until(lambda: b.got == [b"first", b"second"])

    run(main())
