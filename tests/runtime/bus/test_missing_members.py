"""Whom the last bus of a side names when it closes, after which changes of members."""

from types import SimpleNamespace

import pytest

from causalcast import MembershipChanged
from causalcast.runtime.bus.missing_members import MissingMembers

LONE_HOST = SimpleNamespace(
    liveness=SimpleNamespace(peers=SimpleNamespace(reachable=tuple)),
    departure=SimpleNamespace(missing=(), gives_joiners_its_backlog=True),
    membership=SimpleNamespace(split_off={}, address_of=lambda _: None),
    mesh=SimpleNamespace(unreached_seeds={}),
    settings=SimpleNamespace(own_address=None),
)


@pytest.mark.parametrize(
    ("changes", "missed"),
    [
        (["silent", "evicted"], {"a"}),
        (["evicted"], set()),
        (["silent", "back", "evicted"], set()),
        (["silent", "evicted", "joined"], set()),
    ],
    ids=", ".join,
)
def test_only_a_member_that_was_evicted_while_silent_and_has_not_returned_is_missed(changes, missed):
    missing_members = MissingMembers()
    for change in changes:
        missing_members.note(MembershipChanged(**{change: ("a",)}), LONE_HOST)
    assert missing_members.watch_close(LONE_HOST, waits=True)() == missed
