"""For how long a bus has treated a silent member as evicted."""

import pytest

from causalcast.protocols.unattended import MAJORITY_LEAD_S, evicted_s


@pytest.mark.parametrize(
    ("overdue_s", "is_expected_back", "is_full", "expected"),
    [
        (-1, False, False, None),
        (-1, False, True, 0),
        (3, False, False, 3),
        (3, True, False, None),
        (3, True, True, 0),
    ],
)
def test_a_member_that_is_expected_back_counts_as_evicted_only_when_its_backlog_is_full(
    overdue_s, is_expected_back, is_full, expected
):
    silent_s = 10 + MAJORITY_LEAD_S + overdue_s
    assert evicted_s(silent_s, is_expected_back=is_expected_back, is_full=is_full, grace_s=10) == expected
