"""The check of causal order, from what nodes have printed. It does not use the product's tags."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple


class Line(NamedTuple):
    """A message that a node has printed. No two messages have the same payload."""

    payload: str
    is_own: bool = False
    is_again: bool = False
    """Whether the node has marked the line as one that it may have printed before it was killed."""


def violations(lives: Sequence[Sequence[Line]]) -> Iterator[str]:
    """Yield each repetition, and each message that came before one of its causes. O(lives * messages²).

    A life has the lines of all runs with one journal. The causes of a message are all that its sender printed before.
    """
    places: list[dict[str, int]] = []
    causes: dict[str, list[str]] = {}
    for life in lives:
        place: dict[str, int] = {}
        for line in life:
            if line.payload not in place:
                if line.is_own:
                    causes[line.payload] = list(place)
                place[line.payload] = len(place)
            elif not line.is_again:
                yield f"{line.payload} came twice"
        places.append(place)
    for place in places:
        for payload, index in place.items():
            late = (cause for cause in causes.get(payload, ()) if place.get(cause, -1) > index)
            yield from (f"{payload} came before its cause {cause}" for cause in late)
