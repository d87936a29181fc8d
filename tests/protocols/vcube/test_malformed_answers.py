"""A subscriber refuses a malformed `Aware` as a violation of the protocol."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from causalcast.model import ProtocolViolationError, Roster
from causalcast.protocols import stack
from causalcast.protocols.vcube.messages import Aware


@pytest.mark.parametrize(
    "fault",
    [
        {"topic": "t" * 70_000},
        {"change": -5},
        {"lost": (1,)},
        {"lost": (7, 1)},
        {"words": (1, 1)},
        {"words": (7, 1, 1)},
        {"ahead": (1,)},
        {"ahead": (7, 1)},
        {"ahead": (1, -5)},
    ],
    ids=lambda fault: str(fault)[:20],
)
def test_an_answer_with_one_malformed_field_is_refused(fault):
    port = Mock()
    port.name = "a"
    process = stack("vcube-ps").process(port, Roster(("a", "b")))
    process.start()
    process.subscribe("t")
    answer = Aware("t", 1, lost=(), words=(), ahead=(1, 1))
    process.receive("b", answer)
    with pytest.raises(ProtocolViolationError):
        process.receive("b", replace(answer, **fault))
