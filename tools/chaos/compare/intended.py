"""The changes since the last release that random plans show, and of which the page on upgrading tells users.

A change accounts only for its own kinds of break, and only in a run that has its cause. It never accounts for a fault
that the oracle finds, or for a warning that has gone. Empty `CHANGES` when `LAST_RELEASE` changes.
"""

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from chaos.buses.readers import OLDER_MESSAGE, REPLACED_PARTITION
from chaos.compare.outcome import Outcome


class Change(NamedTuple):
    """One rule that differs on purpose."""

    name: str
    breaks: str
    """A pattern for the beginning of what may become worse."""
    has_cause: Callable[[Outcome, Outcome], bool]
    """Whether the rule has applied, given the outcomes on the older and on the newer release."""
    upgrading: str
    """Words of its line in the section "From LAST_RELEASE" of the page on upgrading."""


CHANGES: Final = (
    Change(
        "a gap for older messages",
        r"\S+ gets GapError",
        lambda _, new: OLDER_MESSAGE in new.circumstances,
        "starts during a partition",
    ),
    Change(
        "a gap for a deploy behind a partition",
        r"\S+ gets GapError",
        lambda _, new: REPLACED_PARTITION in new.circumstances,
        "are deployed while it is unreachable",
    ),
)


def changes_behind(what: str, old: Outcome, new: Outcome) -> list[str]:
    """Return the names of the changes that account for the break `what`."""
    return [each.name for each in CHANGES if re.match(each.breaks, what) and each.has_cause(old, new)]
