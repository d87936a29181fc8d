"""The changes since the last release that random plans show, and of which the page on upgrading tells users.

A change accounts only for its own kinds of break, and only in a run that has its cause. It never accounts for a fault
that the oracle finds, or for a warning that has gone. Empty `CHANGES` when `LAST_RELEASE` changes.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from chaos.compare.outcome import CUBE_CUT, NEW_ROOT, REACHED_NOBODY, ROOT_CUT_OFF, SLACK_S, SOME_JOURNALS

if TYPE_CHECKING:
    from collections.abc import Callable

    from chaos.compare.outcome import Outcome

_OF_A_REJOIN: Final = r"\S+ (lacks the message|gets GapError|is evicted|waits in publish)"


class Change(NamedTuple):
    """One rule that differs on purpose."""

    name: str
    breaks: str
    """A pattern for the beginning of what may become worse."""
    has_cause: Callable[[Outcome, Outcome], bool]
    """Whether the rule has applied, given the outcomes on the older and on the newer release."""
    upgrading: str
    """Words of its line in the section "From LAST_RELEASE" of the page on upgrading."""


def _evictions(outcome: Outcome) -> list[float]:
    return sorted(at for error, times in outcome.errors.items() if error.endswith(" is evicted") for at in times)


def _rejoin_on_both(old: Outcome, new: Outcome) -> bool:
    """Return whether buses join again on both releases, and on the newer one neither more often nor sooner."""
    before = _evictions(old)
    now = _evictions(new)
    return 0 < len(now) <= len(before) and now[0] >= before[0] - SLACK_S


def _closes_later_after_a_cut(old: Outcome, new: Outcome) -> bool:
    """Return whether a close on a cube that was cut takes longer, and none by more than the 6 s that users are told."""
    closes = (call for call in new.waits if call.endswith("waits in close") and call in old.waits)
    longest_s = max((new.waits[call] - old.waits[call] for call in closes), default=0)
    return CUBE_CUT in new.circumstances and SLACK_S < longest_s <= 6 + SLACK_S


CHANGES: Final = (
    Change(
        "a tree gets a new root",
        rf"{_OF_A_REJOIN}|\S+ waits (to get in|in close)",
        lambda _, new: NEW_ROOT in new.circumstances,
        "Then it founds a new tree",
    ),
    Change(
        "nodes without a root look for another tree",
        "writes for a message",
        lambda _, new: ROOT_CUT_OFF in new.circumstances or NEW_ROOT in new.circumstances,
        "ask the others of their list",
    ),
    Change("a bus that joins again announces its past", _OF_A_REJOIN, _rejoin_on_both, "When a bus joins again"),
    Change(
        "a bus that has reached nobody raises",
        r"\S+ (gets LastHolderError from (close|flush)|waits in close|lacks the message)",
        lambda _, new: REACHED_NOBODY in new.circumstances,
        "had reached nobody on its `join` list",
    ),
    Change(
        "the other side of a cube gives way",
        r"\S+ (is evicted|gets EvictedError|waits to get in)",
        lambda old, new: SOME_JOURNALS in new.circumstances and bool(_evictions(old)),
        "one without a journal now gives way",
    ),
    Change(
        "a close waits for a member of a cube that has returned",
        r"\S+ (waits in close|lacks the message)",  # its successor starts later
        _closes_later_after_a_cut,
        "waits up to 6 s for a member that has just returned",
    ),
)


def changes_behind(what: str, old: Outcome, new: Outcome) -> list[str]:
    """Return the names of the changes that account for the break `what`."""
    return [each.name for each in CHANGES if re.match(each.breaks, what) and each.has_cause(old, new)]
