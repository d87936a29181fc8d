"""The rules of `docs/addons/audit/queues.md` by plain loops over all events, sharing nothing with the queries."""

import itertools
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from tests.audit.queues.runs import GROUPS, Record, Setting


class Case(NamedTuple):
    kind: str
    status: str
    group: str
    topic: str
    message: str
    other: str | None = None


def cases_in(rows: Iterable[Record]) -> list[Case]:
    """Return the rows of a table of findings as `judge` does."""
    return sorted((Case(*(row[name] for name in Case._fields)) for row in rows), key=repr)


def judge(happened: list[Record], setting: Setting, *, has_lines: bool, by_lines: bool) -> list[Case]:
    """Return what is violated or undecided in a whole run."""
    events = [each | {"line": n * has_lines, "sure_line": n * by_lines} for n, each in enumerate(happened)]
    events.sort(key=lambda each: (each["time"], each["line"], each["event"], each["process"], each["id"]))
    found = []
    for topic, groups in GROUPS.items():
        for group in groups:
            mine = [each for each in events if each["topic"] == topic and each.get("group", group) == group]
            stories = {each["id"]: [other for other in mine if other["id"] == each["id"]] for each in mine}
            verdicts = [
                (*verdict, message) for message in stories for verdict in _of_message(stories[message], setting)
            ]
            verdicts += _of_order(list(stories.values()), setting)
            verdicts += [] if setting.has_publisher else _of_gaps(mine, setting)
            found += [Case(kind, status, group, topic, *messages) for kind, status, *messages in verdicts]
    return sorted(found, key=repr)


def _of_message(story: list[Record], setting: Setting) -> Iterator[tuple[str, str]]:
    count = [each["event"] for each in story].count
    if not count("acknowledged") and not count("dead_lettered") and setting.delivery != "at-most-once":
        yield "lost", "violated"
    if _is_repeated(count, setting):
        distinct = {(each["event"], each["process"], each["time"]) for each in story}
        is_sure = _is_repeated([event for event, _, _ in distinct].count, setting)
        yield "duplicate", "violated" if is_sure else "undecided"
    attempts = [(each, _end_of(each, story)) for each in story if each["event"] == "received"]
    depths = [
        min(end["time"] - other_begin["time"], other_end["time"] - begin["time"])
        for (begin, end), (other_begin, other_end) in itertools.combinations(attempts, 2)
        if begin["process"] != other_begin["process"] and (end is not begin or other_end is not other_begin)
    ]
    if any(_is_twice_at_once(story, each["process"]) for each in story):
        yield "overlap", "violated"
    elif depths and max(depths) >= -setting.tolerance_ms:
        yield "overlap", "violated" if max(depths) > setting.tolerance_ms else "undecided"


def _is_repeated(count, setting: Setting) -> bool:
    handled_twice = count("acknowledged") > 1 and setting.delivery != "at-least-once"
    # An attempt that has ended has also begun, whether or not a line says so.
    attempts = max(count("received"), count("acknowledged") + max(count("failed"), count("retried")))
    return handled_twice or (setting.delivery == "at-most-once" and attempts > 1 + count("retried"))


def _is_twice_at_once(story: list[Record], process: str) -> bool:
    own = [each for each in story if each["process"] == process]
    return any(
        [each["event"] for each in four] == ["received", "received", "acknowledged", "acknowledged"]
        and len({each["time"] for each in four}) == 4
        for four in (own[first : first + 4] for first in range(len(own)))
    )


def _end_of(receipt: Record, story: list[Record]) -> Record:
    """Return the line that ends an attempt, or else its receipt."""

    def moment(line: Record) -> tuple[int, int]:
        return line["time"], line["line"]

    since = [e for e in story if e["process"] == receipt["process"] and moment(e) >= moment(receipt) and e != receipt]
    next_lines = [each for each in since if moment(each) == moment(since[0])]
    is_clear = bool(next_lines) and all(each["event"] != "received" for each in next_lines)
    return next_lines[0] if is_clear else receipt


def _is_before(first: Record, second: Record, setting: Setting) -> bool:
    if first["process"] == second["process"]:
        return (first["time"], first["sure_line"]) < (second["time"], second["sure_line"])
    return first["time"] + setting.tolerance_ms < second["time"]


def _of_order(stories: list[list[Record]], setting: Setting) -> Iterator[tuple[str, ...]]:
    lanes: dict[object, list[tuple[Record, Record]]] = {}
    for story in stories if setting.order != "none" else ():
        done = next((each for each in story if each["event"] == "acknowledged"), None)
        if done is not None:
            sent = next((each for each in story if each["event"] == "published"), done)
            lanes.setdefault(done[setting.order], []).append((sent, done))

    def place(pair: tuple[Record, Record]) -> tuple:
        sent = pair[0]
        return (sent["time"], sent["line"], sent["process"], sent["id"]) if setting.has_publisher else (sent["offset"],)

    for lane in lanes.values():
        for (sent, done), (next_sent, next_done) in itertools.pairwise(sorted(lane, key=place)):
            if setting.has_offsets:
                went_first = sent["offset"] < next_sent["offset"]
                went_second = not went_first
            else:
                went_first = _is_before(sent, next_sent, setting)
                went_second = _is_before(next_sent, sent, setting)
            came_first = _is_before(done, next_done, setting)
            came_second = _is_before(next_done, done, setting)
            if (went_first and came_second) or (went_second and came_first):
                yield "out-of-order", "violated", done["id"], next_done["id"]
            elif not ((went_first and came_first) or (went_second and came_second)):
                yield "out-of-order", "undecided", done["id"], next_done["id"]


def _of_gaps(events: list[Record], setting: Setting) -> Iterator[tuple[str, ...]]:
    for partition in (0, 1) if setting.delivery != "at-most-once" else ():
        offsets = {each["offset"] for each in events if each["partition"] == partition}
        for low, high in itertools.pairwise(sorted(offsets)):
            if high > low + 1:
                yield "lost", "violated", f"{partition}/{low + 1}", f"{partition}/{high - 1}"
