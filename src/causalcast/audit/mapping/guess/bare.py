"""Finds logs whose lines are bare messages, in which only the name of the file tells what happened.

producer.log   {"ref": "a7", "heat": 21.5}
attic.log      {"ref": "a7", "heat": 21.5}
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from causalcast.audit.mapping.guess.kinds import kinds_by_word
from causalcast.audit.mapping.guess.sample import WHOLE_LINE
from causalcast.audit.mapping.guess.words import side_named_by

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from causalcast.audit.mapping.guess.kinds import LineKind
    from causalcast.audit.mapping.guess.sample import SampleLine
    from causalcast.audit.mapping.guess.shared import Mention

_PATTERN: Final = rf"^\s*(?P<{WHOLE_LINE}>.*\S)"


def add_whole_lines(sample: Sequence[SampleLine]) -> dict[str, list[str]]:
    """Give lines their text as a field, if most lines of a log are also in a publisher's. Return its pattern."""
    sent = {line.shown for line in sample if side_named_by(line.origin) > 0}
    texts = {(line.shown, line.origin) for line in sample if side_named_by(line.origin) <= 0}
    own = Counter(origin for _, origin in texts)
    shared = Counter(origin for text, origin in texts if text in sent)
    if all(2 * shared[origin] <= own[origin] for origin in own):
        return {}
    for line in sample:
        if line.text.strip():
            line.fields[WHOLE_LINE] = line.text.strip()
    return {WHOLE_LINE: [_PATTERN]}


def kinds_by_file(sample: Sequence[SampleLine], mentions: Mapping[SampleLine, Mention]) -> list[LineKind]:
    """Return a kind for each file in which every line has an id in one field, if there are several such files."""
    files: dict[str, list[SampleLine]] = {}
    for line in sample:
        if line.fields or line.text.strip():
            files.setdefault(line.origin, []).append(line)
    kinds = [kind for kind in kinds_by_word(files, mentions) if all(kind.ids)]
    for kind in kinds:
        kind.is_a_file = True
    return kinds if len(kinds) > 1 else []
