"""Journals replayed by altered protocol code: every message arrives once, or the journal is refused."""

import asyncio
import contextlib
import shutil
import tarfile
from collections import Counter
from pathlib import Path

import pytest

import causalcast
from causalcast import Delivered, JournalError, Stable, Subscribed
from causalcast.protocols import BroadcastMessage
from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.transport import endpoint
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.dialling import candidate_of
from causalcast.trace import read_jsonl
from harness.ports import free_ports
from tests import clock
from tests.runtime.internals import host_of

STORED = Path(__file__).parents[2] / "compat" / "stored" / "0.1.0" / "journals"
STORED_PORTS = {"paris": 27401, "london": 27402, "tokyo": 27403}
STACKS = ["tcb", "tcb-dynamic"]


def hosts(method):
    """The host classes that define `method`."""
    kinds = [DurableHost]
    for kind in kinds:
        kinds.extend(kind.__subclasses__())
    return [kind for kind in kinds if method in vars(kind)]


def renamed_timer(patch):
    for module in ("ordering.fixed_tcb", "tcb.state.phantoms"):
        patch.setattr(f"causalcast.protocols.{module}.PHANTOM_TIMER", "renamed")


def one_message_more(patch):
    for kind in hosts("send"):

        def send(self, destinations, message, real=kind.send):
            real(self, destinations, message)
            if isinstance(message, BroadcastMessage) and getattr(message, "counter", 0) == 2:
                real(self, destinations, message)

        patch.setattr(kind, "send", send)


def one_event_more(patch):
    real = DurableHost.deliver
    patch.setattr(DurableHost, "deliver", lambda self, message: (self.announce(Subscribed("x")), real(self, message)))


class Members:
    def __init__(self, stack, folder):
        self.stack, self.folder = stack, folder
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(STORED_PORTS, free_ports(3), strict=True)}

    def open(self, name):
        others = {peer: address for peer, address in self.addresses.items() if peer != name}
        where = (
            {"join": [] if name == "paris" else others["paris"]} if self.stack == "tcb-dynamic" else {"peers": others}
        )
        files = {"journal": self.folder / f"{name}.journal", "trace": self.folder}
        return causalcast.open(name, listen=self.addresses[name], stack=self.stack, **where, **files)

    def live(self, *texts, kill=False):
        """One life of all: each text is broadcast by all and taken by all. A kill goes on from a copy of the files."""

        async def exchange(group, text):
            while len(group.members) < 3:
                await anext(group)
            own, lacking = await group.broadcast(text), 2
            # Stability needs phantoms, so the log gets timers.
            stable = not kill
            while lacking or not stable:
                event = await anext(group)
                lacking -= isinstance(event, Delivered) and event.message.payload == text
                stable |= isinstance(event, Stable) and event.tag.dot == own.dot

        async def main():
            async with asyncio.timeout(40), contextlib.AsyncExitStack() as exits:
                groups = [await exits.enter_async_context(self.open(name)) for name in self.addresses]
                for text in texts:
                    await asyncio.gather(*(exchange(group, text) for group in groups))
                for group in groups:
                    await host_of(group).storage.recorder.durable()
                if kill:
                    for group in groups:
                        await group.broadcast(b"in flight")
                    self.folder = shutil.copytree(self.folder, self.folder.with_name(f"{self.folder.name}+"))

        clock.run(main())

    def check(self, messages):
        rows = [row for name in self.addresses for row in read_jsonl(self.folder / f"{name}.jsonl")]
        had = Counter((row.process, row.origin, row.counter) for row in rows if row.event in ("broadcast", "deliver"))
        assert (len(had), set(had.values())) == (3 * messages, {1})


@pytest.fixture(params=STACKS)
def members(request, tmp_path):
    (tmp_path / "files").mkdir()
    return Members(request.param, tmp_path / "files")


@pytest.mark.sampled(4)
@pytest.mark.parametrize("alter", [renamed_timer, one_message_more])
@pytest.mark.parametrize("alone_first", [False, True])
def test_journals_of_the_first_release_go_on_under_altered_code(members, monkeypatch, alter, alone_first):
    with tarfile.open(STORED / f"{members.stack}.tar.gz") as archive:
        archive.extractall(members.folder)
    moved = {port: Address.parse(members.addresses[name]) for name, port in STORED_PORTS.items()}
    monkeypatch.setattr(endpoint, "candidate_of", lambda host, port: candidate_of(*moved.get(port, (host, port))))
    alter(monkeypatch)

    async def alone():
        """The doubt has to survive a life without connections."""
        async with members.open("paris") as group:
            await group.broadcast(b"alone")

    if alone_first:
        clock.run(alone())
    members.live(b"upgraded")
    members.live(b"restarted")
    members.check(35 + 6 + alone_first)


def test_killed_members_go_on_under_code_that_sends_more(members, monkeypatch):
    members.live(b"joined")
    members.live(b"1", b"2", b"3", kill=True)
    one_message_more(monkeypatch)
    members.live(b"upgraded", kill=True)
    members.live(b"restarted")
    members.check(3 * 8)


@pytest.mark.parametrize(("alter", "words"), [(renamed_timer, "fewer messages"), (one_event_more, "other events")])
def test_a_replay_that_cannot_be_right_is_refused_and_the_advice_works(members, monkeypatch, alter, words):
    members.live(b"1", b"2", kill=True)
    with monkeypatch.context() as patch:
        alter(patch)
        with pytest.raises(JournalError, match=f"{words}.*which wrote it, shut the member down gracefully"):
            members.live()
    members.live()
    alter(monkeypatch)
    members.live(b"upgraded")
    members.check(3 * 4)
