"""A member goes through its stages in order, and ends in the one that says why."""

import itertools

import pytest

from causalcast.model import ApplyError
from causalcast.runtime.hosts.tcb.host import TCBHost
from causalcast.runtime.hosts.tcb.stage import MemberStage
from tests.clock import until
from tests.runtime.cluster import run
from tests.runtime.crowd import crowd
from tests.runtime.internals import host_of


async def leaves(members):
    await members.leave("b")


async def is_evicted(members):
    members.apps["a"].group.evict("b")
    await until(lambda: members.apps["b"].group.evicted)


async def fails(members):
    app = members.apps.pop("b")
    host_of(app.group).fail(ApplyError("its application has raised"))
    host_of(app.group).inbox.arrived.set()
    with pytest.raises(ApplyError):
        await app.finished()


@pytest.mark.parametrize(
    ("end", "last_stages"),
    [
        (leaves, [MemberStage.LEAVING, MemberStage.LEFT, MemberStage.STOPPED]),
        (is_evicted, [MemberStage.EVICTED]),
        (fails, [MemberStage.STOPPED]),
    ],
)
def test_the_stages_of_a_joiner(monkeypatch, end, last_stages):
    seen = []

    def noting_the_stage(method):
        def call(host, *arguments):
            method(host, *arguments)
            if host.name == "b":
                seen.append(host.membership.stage)

        return call

    monkeypatch.setattr(TCBHost, "perform", noting_the_stage(TCBHost.perform))
    monkeypatch.setattr(TCBHost, "received", noting_the_stage(TCBHost.received))

    async def live():
        async with crowd("a") as members:
            host = host_of((await members.join("b")).group)
            seen.append(host.membership.stage)
            await end(members)
            seen.append(host.membership.stage)
            assert [stage for stage, _ in itertools.groupby(seen)] == [
                MemberStage.JOINING,
                MemberStage.MEMBER,
                *last_stages,
            ]

    run(live())
