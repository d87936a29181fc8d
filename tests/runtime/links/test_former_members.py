"""A mesh keeps a bounded record of its former members, however many come and go."""

from unittest import mock

from causalcast.runtime.links.dynamic_mesh import DynamicMesh
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import EVICTED, LEAVING
from causalcast.runtime.transport.identity import Identity
from tests.runtime.cluster import run


def test_only_the_latest_former_members_are_remembered(limits):
    limits(BOOK_ENTRIES=3)

    async def main():
        me = Identity("g", "a", "", "tcb-dynamic", 65_536, 1)
        mesh = DynamicMesh(mock.Mock(), me, Address("127.0.0.1", 0), None, None)
        ends = []
        for number in range(5):
            mesh.drop_link(f"evicted{number}", EVICTED)
            mesh.recall_departure(f"left{number}")
            ends += [(f"evicted{number}", EVICTED), (f"left{number}", LEAVING)]
            assert mesh.gone == dict(ends[-3:])

    run(main())
