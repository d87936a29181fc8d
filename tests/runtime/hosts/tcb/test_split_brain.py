"""Rules of `SplitBrainResolver` that whole groups reach only with an earlier release, or in a narrow race."""

import asyncio
import contextlib
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from causalcast.runtime.hosts.tcb.split_brain import SplitBrainResolver
from causalcast.runtime.journal.inputs import RemovalNoticed
from causalcast.runtime.links.rpc import GroupStanding
from causalcast.runtime.transport.address import Address
from tests.runtime.internals import related_groups


@pytest.mark.parametrize(
    ("says", "is_related"),
    [
        ({"awaited": ("seed.lan:7400",)}, True),
        ({"awaited": ("another:7400",)}, False),
        ({"related": ("beaten",)}, False),
    ],
)
def test_a_caller_must_await_this_start(says, is_related):
    mesh = SimpleNamespace(me=SimpleNamespace(roster=""))
    host = SimpleNamespace(name="s1", mesh=mesh, settings=SimpleNamespace(contacts=["seed.lan:7400"]))
    split_brain = SplitBrainResolver(host, holds_a_seed=bool, ask_seeds=bool)
    split_brain.called_by(Address("w1", 7400), GroupStanding("caller", True, 2, ("seed:7400",), **says))
    assert related_groups(split_brain) == ({"caller"} if is_related else set())


@pytest.mark.parametrize("ends_meanwhile", [False, True])
def test_a_member_that_ends_while_it_tells_its_fellows_of_a_rival_is_not_ousted_too(ends_meanwhile):
    host = Mock(membership=Mock(is_member=True), settings=SimpleNamespace(contacts=[]))
    host.name = "b"
    host.protocol.active_members.return_value = ["c"]
    host.protocol.delivered.return_value = 0

    @contextlib.asynccontextmanager
    async def call_to_the_fellow(*_):
        host.membership.is_member = not ends_meanwhile
        yield AsyncMock()

    host.mesh.rpc = call_to_the_fellow
    host.mesh.is_connected.return_value = True
    larger_side = GroupStanding("group", True, 3, (), bus_rank="a")
    answer = SimpleNamespace(identity="a", group_id="group", standing=larger_side, namesake=None)
    asyncio.run(SplitBrainResolver(host, holds_a_seed=bool, ask_seeds=bool).settle(Address("a", 7400), answer))
    assert [type(call.args[0]) for call in host.perform.call_args_list] == ([] if ends_meanwhile else [RemovalNoticed])
