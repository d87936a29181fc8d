"""This module turns an old and a new string into edits of a text, which may itself have changed since."""

import re
from difflib import SequenceMatcher
from itertools import accumulate, pairwise
from typing import Final

from causalcast.datatypes.crdts.text import SharedText

COMPARED_PARTS: Final = 1000
"""Comparing costs the square of this at worst. A longer passage is compared by lines, and then replaced as a whole."""
_SPLITS: Final = re.compile(r"\w+\s*|\W").findall, re.compile(r".*\n|.+").findall


def change_text(text: SharedText, old: str, new: str) -> None:
    """Make the edits that turn `old` into `new`. What `text` has got since it was `old` stays.

    For example, "red car" becomes "red bus" while the text has become "a red car". The result is "a red bus".
    """
    survivors = _common(old, text.value)
    kept = _common(old, new)
    for (old_at, new_at, size), (old_end, new_end, _) in reversed(list(pairwise(kept))):
        old_start = old_at + size
        gap = next(
            at + min(old_start - start, length) for start, at, length in reversed(survivors) if start <= old_start
        )
        for start, at, length in reversed(survivors):
            first = max(start, old_start)
            end = min(start + length, old_end)
            if first < end:
                del text[at + first - start : at + end - start]
        if inserted := new[new_at + size : new_end]:
            text.insert(gap, inserted)


def _equal_start(one: str, other: str) -> int:
    """Return the length of the longest text with which both begin."""
    differing = (at for at, (mine, theirs) in enumerate(zip(one, other, strict=False)) if mine != theirs)
    return next(differing, min(len(one), len(other)))


def _common(old: str, new: str) -> list[tuple[int, int, int]]:
    """Return the passages that both have, in order: index in `old`, index in `new`, and length.

    The first is their common beginning and the last their common end, either of which may be empty.
    """
    head = _equal_start(old, new)
    tail = _equal_start(old[head:][::-1], new[head:][::-1])
    middles = old[head : len(old) - tail], new[head : len(new) - tail]
    passages = [(0, 0, head)]
    for split in _SPLITS if all(middles) else ():
        parts = [split(middle) for middle in middles]
        if max(map(len, parts)) <= COMPARED_PARTS:
            old_at, new_at = (list(accumulate(map(len, each), initial=head)) for each in parts)
            blocks = SequenceMatcher(None, parts[0], parts[1], autojunk=False).get_matching_blocks()
            passages += [(old_at[a], new_at[b], old_at[a + size] - old_at[a]) for a, b, size in blocks if size]
            break
    return [*passages, (len(old) - tail, len(new) - tail, tail)]
