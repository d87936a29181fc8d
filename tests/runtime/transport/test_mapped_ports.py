"""An address that has worked outranks the one that is guessed from a call."""

import asyncio

import pytest

import causalcast
from causalcast.runtime.transport.address_book import AddressBook
from causalcast.runtime.transport.frames import Hello
from causalcast.testing import Cluster


def hello(host="0.0.0.0", port=7400):
    return Hello("default", "b", "", "", "pc", 1024, 1, 0, 1, 0, host, port)


@pytest.mark.parametrize(
    ("later", "calls_from", "has_failed", "address"),
    [
        (hello(), "10.0.0.5", True, "10.0.0.5:17400"),
        (hello(), "127.0.0.6", True, "10.0.0.5:17400"),
        (hello(), "10.0.0.9", False, "10.0.0.5:17400"),
        (hello(), "10.0.0.9", True, "10.0.0.9:7400"),
        (hello(port=7401), "10.0.0.5", False, "10.0.0.5:7401"),
        (hello("b.example"), "10.0.0.5", False, "b.example:7400"),
    ],
)
def test_only_a_stated_address_or_a_move_replaces_one_that_has_worked(later, calls_from, has_failed, address):
    book = AddressBook("a")
    book.hear(hello(), "10.0.0.5", 17400)
    if has_failed:
        book.mark_disconnected("b")
    for _ in range(2):
        assert str(book.hear(later, calls_from)) == str(book.address("b")) == address


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc", "cptcast", "locamu"])
@pytest.mark.parametrize("advertise", [None, "seed:17400"])
def test_a_mapped_port_without_advertise_causes_one_warning(stack, advertise, caplog):
    async def main():
        options = {"stack": stack, "compression": "never"}
        async with causalcast.open("r", listen="seed:7400", advertise=advertise, **options):
            listeners = cluster.network.listeners
            listeners["seed", 17400] = listeners["seed", 7400]
            async with causalcast.open("r.a", listen="other:7400", join="seed:17400", **options):
                await asyncio.sleep(30)

    with Cluster(1) as cluster:
        cluster.run(main())
    warnings = [line for line in caplog.messages if "--advertise" in line]
    assert len(warnings) == (0 if advertise else 1)
    assert all("was reached at seed:17400, but tells the group that its port is 7400" in line for line in warnings)
