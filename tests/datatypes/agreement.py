"""The value that all members agree on."""

from typing import Any

from tests.datatypes.network import Network


def agreed(network: Network) -> dict[str, Any]:
    network.exchange()
    value = network.members[0].value
    network.rest()
    for member in network.members:
        member.restart()
        assert member.value == value
    return value
