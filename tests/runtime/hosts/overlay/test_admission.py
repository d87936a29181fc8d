"""What a joiner and its contact say after an admission, and how a start fails without one."""

import asyncio

import pytest

import causalcast
from causalcast.protocols.overlay.membership.arcs import Arcs, Join
from causalcast.runtime.hosts.overlay.restarts import STARTED_NAME_BYTES
from causalcast.runtime.transport.joining import ContactLostError
from causalcast.testing import Cluster
from tests.runtime.internals import group_of, host_of


@pytest.fixture
def _joins_are_ignored(monkeypatch):
    receive = Arcs.receive
    monkeypatch.setattr(
        Arcs, "receive", lambda self, sender, message: isinstance(message, Join) or receive(self, sender, message)
    )


@pytest.mark.usefixtures("_joins_are_ignored")
@pytest.mark.parametrize("contact_ends", [False, True])
def test_a_start_never_succeeds_without_an_admission(contact_ends):
    async def main():
        joiner = causalcast.open("b", listen="b:7400", join=[contact.address], stack="pc")
        starting = asyncio.create_task(joiner.__aenter__())
        await asyncio.sleep(1)
        assert "a to admit it" in joiner.status().waiting
        if contact_ends:
            await contact.close(0)
        with pytest.raises(causalcast.JoinError) as failure:
            await starting
        if not contact_ends:
            assert "was not admitted within" in str(failure.value)
            assert not isinstance(failure.value, ContactLostError)

    with Cluster(1) as cluster:
        contact = cluster.group("a", stack="pc", journal=False)
        cluster.run(main())


def test_a_joiner_greets_others_as_a_member_of_the_group_of_its_contact():
    with Cluster(1) as cluster:
        groups = [cluster.group(name, stack="pc", journal=False) for name in "ab"]
        [group_id] = {host_of(each).mesh.me.roster for each in groups}
        assert group_id


def test_joiners_with_long_names_are_left_out_of_the_hello_of_a_founder():
    with Cluster(1) as cluster:
        founder, *_ = (cluster.bus(name, stack="pc") for name in ("a", "b", "c" * (STARTED_NAME_BYTES + 1)))
        starts = host_of(group_of(founder)).mesh.me.starts
        assert [name[0] for name, *_ in starts] == ["a", "b"]
