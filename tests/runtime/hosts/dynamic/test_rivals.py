"""Which caller a process that starts takes for its own deployment, although their lists have no entry in common."""

from types import SimpleNamespace

import pytest

from causalcast.runtime.hosts.dynamic.rivals import Rivals
from causalcast.runtime.links.rpc import GroupStanding
from causalcast.runtime.transport.address import Address
from tests.runtime.internals import related_groups


@pytest.mark.parametrize(
    ("version", "says", "is_related"),
    [
        (10, {"awaited": ("seed.lan:7400",)}, True),
        (10, {"awaited": ("another:7400",)}, False),
        (10, {"related": ("beaten",)}, False),
        (9, {"related": ("beaten",)}, True),
        (9, {"related": ("caller",)}, False),
    ],
)
def test_a_caller_must_await_this_start_or_in_release_0_9_have_met_another_group(version, says, is_related):
    mesh = SimpleNamespace(me=SimpleNamespace(roster=""))
    host = SimpleNamespace(name="s1", mesh=mesh, settings=SimpleNamespace(contacts=["seed.lan:7400"]))
    rivals = Rivals(host, holds_a_seed=bool, ask_seeds=bool)
    rivals.called_by(Address("w1", 7400), GroupStanding("caller", True, 2, ("seed:7400",), **says), version)
    assert related_groups(rivals) == ({"caller"} if is_related else set())
