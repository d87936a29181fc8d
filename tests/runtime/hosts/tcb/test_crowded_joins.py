"""Many processes join at once on a machine that is too small for them, in simulated time."""

import asyncio
import contextvars
import logging
import re

import pytest

import causalcast
from causalcast.runtime.hosts.tcb.contact_line import ContactLines
from causalcast.runtime.limits import HANDSHAKE_S, SEARCH_S, SEARCHED_ADDRESSES
from causalcast.runtime.links.dynamic_mesh import DynamicMesh
from causalcast.runtime.transport.frames import LinkError
from causalcast.testing import Cluster
from causalcast.virtual.process import VirtualMachine, VirtualProcess
from tests.runtime.internals import RUN_CALLBACK

CALLBACK_S = 150e-6
BYTE_S = 0.7e-6
"""The CPU time of a callback of the event loop, and of each byte that the callback writes."""


class SmallMachine:
    """Processes that each get one part in `slowness` of a core: after a callback, a process waits for its next turn."""

    def __init__(self, cluster, monkeypatch, slowness):
        self.groups = []
        self.readers = []
        self.slowness = slowness
        self.written = 0
        cluster.network.observer = self._count
        run = getattr(*RUN_CALLBACK)

        def run_slowly(handle):
            loop = asyncio.get_running_loop()
            process = loop.process
            self.written = 0
            run(handle)
            if process is not None and self.slowness:
                process.withheld = []
                busy_s = self.slowness * (CALLBACK_S + BYTE_S * self.written)
                loop.call_later(busy_s, loop.resume, process, context=contextvars.Context())

        monkeypatch.setattr(*RUN_CALLBACK, run_slowly)

    def _count(self, _sender, _receiver, data):
        self.written += len(data)

    def start(self, name, join=()):
        """Start a process that opens a member and takes its events. Returns a task that ends when it has entered."""
        process = VirtualProcess(VirtualMachine(name, None))
        return asyncio.get_running_loop().create_task(self._enter(name, join), context=process.context())

    async def _enter(self, name, join):
        group = await causalcast.open(name, listen=f"{name}:7000", join=join).__aenter__()
        self.groups.append(group)
        self.readers.append(asyncio.create_task(self._read(group)))

    async def _read(self, group):
        async for _ in group:
            pass

    async def until_all_are_linked(self):
        size = len(self.groups)
        while not all(sum(link.connected for link in group.links()) == size - 1 for group in self.groups):
            await asyncio.sleep(1)

    async def switch_off(self):
        """Let the callbacks run that still wait, so that the cluster can end the tasks of all processes."""
        self.slowness = 0
        await asyncio.sleep(1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("size", "slowness", "is_collector_saturated"),
    [
        (50, 50, False),
        pytest.param(25, 70, False, marks=pytest.mark.thorough),
        pytest.param(50, 70, True, marks=pytest.mark.thorough),
    ],
)
def test_many_join_at_once_and_no_link_breaks(size, slowness, is_collector_saturated, monkeypatch, caplog):
    """A collector of fifty that has a seventieth of a core falls so far behind that it can be silent for a moment."""
    expected = "waits to join|is silent|is back" if is_collector_saturated else "waits to join"

    async def main():
        await machine.start("m0")
        await asyncio.gather(*(machine.start(f"m{number}", join="m0:7000") for number in range(1, size)))
        await machine.until_all_are_linked()
        await machine.switch_off()

    with Cluster(seed=1) as cluster:
        machine = SmallMachine(cluster, monkeypatch, slowness)
        cluster.run(main(), timeout=120)
        assert {group.members.names for group in machine.groups} == {tuple(sorted(f"m{each}" for each in range(size)))}
        assert [record.message for record in caplog.records if not re.search(expected, record.message)] == []


def test_a_member_that_misses_many_asks_a_few_at_a_time_and_all_in_turn(monkeypatch, caplog):
    caplog.set_level(logging.ERROR)
    asked = []
    ask = DynamicMesh.ask

    def noting(mesh, address, question):
        if mesh.me.name == "m0":
            asked.append(address)
        return ask(mesh, address, question)

    others = [f"m{number}" for number in range(1, SEARCHED_ADDRESSES + 3)]
    with Cluster(seed=1) as cluster:
        for name in ("m0", *others):
            cluster.group(name, journal=False, send_only=True)
        cluster.settle()
        cluster.partition("m0", others)
        monkeypatch.setattr(DynamicMesh, "ask", noting)
        for _ in range(3):
            before = len(asked)
            cluster.advance(SEARCH_S)
            assert len(asked) - before <= SEARCHED_ADDRESSES
        assert len(set(asked)) == len(others)


def test_a_joiner_waits_for_a_contact_that_keeps_its_link_and_answers_no_question(monkeypatch):
    send = ContactLines.request

    async def unanswered_once_linked(lines, address, request):
        if not any(link.peer == "c" for link in contact.links()):
            return await send(lines, address, request)
        await asyncio.sleep(HANDSHAKE_S)
        raise LinkError("no hello came")

    async def take_late(group):
        await asyncio.sleep(4 * HANDSHAKE_S)
        async for _ in group:
            pass

    async def main():
        await sender.broadcast(b"keeps the contact from admitting, until it is taken")
        await asyncio.sleep(1)
        reader = asyncio.create_task(take_late(contact))
        async with causalcast.open("c", listen="c:7000", join=contact.address) as joiner:
            assert joiner.identity == "c"  # a second attempt would have taken another
        reader.cancel()

    with Cluster(seed=1) as cluster:
        contact = cluster.group("a", journal=False)
        sender = cluster.group("b", journal=False)
        monkeypatch.setattr(ContactLines, "request", unanswered_once_linked)
        cluster.run(main())
