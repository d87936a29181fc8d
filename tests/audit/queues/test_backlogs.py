"""A loss that a backlog leaves undecided says so, and names the option that decides it."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.audit.local import run_audit

MAPPING = {"patterns": {"published": "Published {id}", "acknowledged": "Finished {id}"}}
START = datetime(2026, 3, 2, 9, tzinfo=UTC)
BACKLOGS = {
    "late consumer": lambda n: 700 + n / 10,
    "slow consumer": lambda n: 1.5 * n + 0.1,
    "one pause": lambda n: max(n + 0.1, 380 + n / 100) if n > 200 else n + 0.1,
}


def said_of(folder, finished, lost):
    """Audit 600 messages, one a second, and return all doubts and notes."""
    for name, verb, seconds in (("api", "Published", float), ("billing", "Finished", finished)):
        numbers = (n for n in range(600) if (name, n) != ("billing", lost))
        lines = (f"{(START + timedelta(seconds=seconds(n))).isoformat()} {verb} o{n}\n" for n in numbers)
        (folder / f"{name}.log").write_text("".join(lines))
    result = run_audit(folder, mapping=MAPPING)
    assert not result.counts
    return [*result.doubts, *result.notes]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("finished", BACKLOGS.values(), ids=BACKLOGS)
def test_a_loss_behind_a_backlog_names_the_grace_that_finds_it(tmp_path, finished) -> None:
    assert any("behind a backlog" in each and "--grace 0" in each for each in said_of(tmp_path, finished, 310))
    assert run_audit(tmp_path, mapping=MAPPING, grace=0).counts == {"lost": 1}


def test_the_last_message_of_a_quick_consumer_is_behind_no_backlog(tmp_path) -> None:
    said = "".join(said_of(tmp_path, lambda n: n + 0.1 + n % 3 / 10, 599))

    assert "1 at the end of the logs" in said
    assert "backlog" not in said
