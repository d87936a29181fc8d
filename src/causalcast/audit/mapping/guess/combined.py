"""Makes an id of several values of a payload, for messages that have no id of their own.

    producer.log   Sent {'room': 'attic', 'heat': 21.5, 'damp': 40.2}
    consumer.log   Got {"room": "attic", "heat": 21.5, "damp": 40.2, "seen": true}

No one value names the message, and the payloads differ as text. But `heat`, `damp` and `room` together name it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from causalcast.audit.mapping.guess.sample import SampleLine

_MOST_PARTS: Final = 3
_BEFORE_A_VALUE: Final = r"""['"\\]*[:=] ?['"\\]*"""
_VALUE: Final = r"[\w.:-]+"
_PAIR: Final = re.compile(rf"\b([A-Za-z_]\w*){_BEFORE_A_VALUE}(?=({_VALUE}))", re.ASCII)


def add_combined_id(sample: Sequence[SampleLine]) -> dict[str, list[str]]:
    """Give lines a field such as `{id_heat}/{id_damp}`, if that names more messages than any one key does.

    Returns:
        The pattern for each of its parts.
    """
    values = {line: dict(reversed(_PAIR.findall(line.text))) for line in sample if line.tokens.texts}
    uses = Counter(pair for pair, _ in {(pair, line.process) for line in values for pair in values[line].items()})
    shared = Counter(key for (key, _), processes in uses.items() if processes > 1)
    keys: list[str] = []
    most = 0
    for key, _ in shared.most_common(2 * _MOST_PARTS):
        ids = _ids(values, [*keys, key])
        processes = Counter(message for message, _ in {(message, line.process) for line, message in ids.items()})
        if len(keys) < _MOST_PARTS and (crossing := sum(number > 1 for number in processes.values())) > most:
            keys.append(key)
            most = crossing
    if len(keys) < 2:
        return {}
    path = "/".join(f"{{id_{key}}}" for key in keys)
    for line, message in _ids(values, keys).items():
        line.fields[path] = message
    return {f"id_{key}": [rf"\b{key}{_BEFORE_A_VALUE}(?P<id_{key}>{_VALUE})"] for key in keys}


def _ids(values: dict[SampleLine, dict[str, str]], keys: Sequence[str]) -> dict[SampleLine, str]:
    """Return the values of some keys as one text, for each line that has them all."""
    return {line: "/".join(own[key] for key in keys) for line, own in values.items() if all(key in own for key in keys)}
