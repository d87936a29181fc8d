"""A journal that went back in time is refused by the peer that saw more, on the stacks that cannot mend it."""

import asyncio
import shutil

import pytest

import causalcast
from causalcast.runtime.transport.frames import LinkError
from harness.ports import free_address
from tests.clock import run, until
from tests.runtime.internals import host_of
from tests.runtime.links.pair import End, Pair, identity

pytestmark = pytest.mark.usefixtures("_quick")


class Members:
    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        self.where = {name: free_address() for name in ("r", "r.a", "r.b")}
        self.groups = {}

    async def start(self, *names):
        for name in names:
            (self.folder / name).mkdir(exist_ok=True)
            others = {"peers": {peer: at for peer, at in self.where.items() if peer != name}}
            if self.stack == "locamu":
                others = {"join": () if name == "r" else self.where["r"]}
            journal = self.folder / name / "j"
            self.groups[name] = group = causalcast.open(
                name, listen=self.where[name], journal=journal, stack=self.stack, send_only=True, **others
            )
            await group.__aenter__()

    async def stop(self, *names, killed=False):
        for name in names:
            group = self.groups.pop(name)
            if killed:
                host_of(group).storage.recorder.checkpoint = lambda: None
            await group.close(0)

    async def say(self, name, count):
        for _ in range(count):
            await self.groups[name].broadcast(b"x")
        await asyncio.sleep(3)


DIALS, LISTENS = ("r", "r.a", "r.b"), ("r.b", "r", "r.a")


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("stack", "roles", "restart"),
    [
        ("tcb", DIALS, "closed"),
        ("tcb", LISTENS, "killed"),
        ("cbcast", DIALS, "killed before any snapshot"),
        ("cbcast", LISTENS, "closed"),
        ("locamu", DIALS, "killed"),
        ("locamu", LISTENS, "killed before any snapshot"),
    ],
)
def test_who_saw_more_refuses_after_any_restarts(tmp_path, monkeypatch, caplog, stack, roles, restart):
    members, (restored, witness, other) = Members(tmp_path, stack), roles
    groups = members.groups

    async def main():
        await members.start(*members.where)
        await members.say(restored, 1)
        await members.stop(other, restored)
        shutil.copytree(tmp_path / restored, tmp_path / "backup")
        for _ in range(4):  # Its dials are later than any that the backup will make.
            await members.start(restored)
            await members.stop(restored)
        await members.start(restored)
        await members.say(restored, 1)
        await members.stop(witness, restored)
        shutil.rmtree(tmp_path / restored)
        (tmp_path / "backup").rename(tmp_path / restored)
        if restart == "killed before any snapshot":
            monkeypatch.setattr("causalcast.runtime.hosts.recorder.Recorder.checkpoint", lambda _: None)
        await members.start(other)
        for _ in range(2):
            await members.start(restored)
            await members.say(restored, 20)
            assert not groups[restored].evicted
            await members.stop(restored, killed=restart != "closed")
        await members.start(restored, witness)
        await until(lambda: groups[restored].evicted)
        await asyncio.sleep(0.1)
        assert not groups[witness].evicted
        assert not groups[other].evicted
        await members.stop(*list(groups))

    run(main())
    for name in (restored, witness):
        said = [each for each in caplog.messages if each.startswith(f"{name}: ")]
        assert any(f"the journal of {restored} is older than what it has" in each for each in said)


def test_a_link_that_the_backup_did_not_have_is_refused_too():
    pair = Pair()
    pair.a.push(b"forgotten")
    pair.connect()
    pair.run()
    pair.a = End(identity("a"), "b")
    pair.a.push(b"another")
    pair.a.push(b"the next")
    pair.connect()
    with pytest.raises(LinkError, match="the journal of a is older than what it has sent to b"):
        pair.run()
