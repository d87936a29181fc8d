"""Public logs with a known verdict: an excerpt of each lies beside this, and the whole files are outside."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from causalcast.trace.importers import Item, ShivizPatterns, shiviz, tla
from tests.outside import PUBLIC_DATA

EXCERPTS = Path(__file__).with_name("data")

AKKA = ShivizPatterns(
    r"\[\w+\] \[(?<date>([^ ]+ [^ ]+))\] [^ ]+ \[akka://Broadcast/user/(?<host>\w+)\] (?<clock>.*\}) (?<event>.*)",
    broadcast=r"Initiating RBBroadcast\(DataMessage\((?<message>\d+)",
    deliver=r"RBDeliver of message DataMessage\((?<message>\d+)",
    crash="^Crashing$",
)
EVENT_FIRST = r"(?<event>.*)\n(?<host>\S*) (?<clock>{.*})"

LOGS: dict[str, Callable[[Path], Iterator[Item]]] = {
    "shiviz_reliable-broadcast.log": lambda path: shiviz(path, patterns=AKKA),
    "shiviz_simple-reliable-broadcast.log": lambda path: shiviz(path, patterns=AKKA),
    "shiviz_chord.log": shiviz,
    "shiviz_voldemort.log": lambda path: shiviz(path, patterns=ShivizPatterns(EVENT_FIRST)),
    "shiviz_facebook-multiple.log": lambda path: shiviz(
        path, patterns=ShivizPatterns(EVENT_FIRST, delimiter=r"^=== (?<trace>.*) ===$")
    ),
    "ewd998_EWD998ChanTrace.ndjson": tla,
}

EVENTS = {
    "shiviz_reliable-broadcast.log": (116, 116),
    "shiviz_simple-reliable-broadcast.log": (39, 39),
    "shiviz_chord.log": (1235, 120),
    "shiviz_voldemort.log": (864, 9),
    "shiviz_facebook-multiple.log": (88, 88),
    "ewd998_EWD998ChanTrace.ndjson": (654, 90),
}
"""Events in the whole file and in the excerpt."""


def items(name: str, *, excerpt: bool = True) -> list[Item]:
    """Import a public log."""
    folder = EXCERPTS if excerpt else PUBLIC_DATA
    return list(LOGS[name](folder / name))


excerpt_and_whole = pytest.mark.parametrize(
    "excerpt", [pytest.param(True, id="excerpt"), pytest.param(False, id="whole", marks=pytest.mark.outside)]
)
