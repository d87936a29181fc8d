"""A block gives the same events and the same tally by columns as record by record, whatever lines it has."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit.mapping import extraction
from causalcast.audit.mapping.blocks import MOST_KEYS, columns_in
from causalcast.audit.mapping.extraction import Extractor
from causalcast.audit.mapping.file import load_mapping
from causalcast.audit.mapping.records import blocks_of, from_block
from tests.effort import examples

PLACE = "{id} {topic}-{partition}@{offset}"
FIELDS = {"event": "event", "id": ["msg.id", "ref"], "offset": "msg.offset", "time": "at"}
MAPPINGS = {
    "templates": {"patterns": {"published": f"Sent {PLACE}", "acknowledged": [f"Billed {PLACE}", "Done {id}"]}},
    "expressions": {
        "fields": {"group": "$service", "key": "{topic}/{id}"},
        "patterns": {
            "acknowledged": r"(?:Billed|Done) (?P<id>\S+)",
            "published": "Sent * {topic}-",
            "every_line": ["[{process}]", "Sent {id}"],
        },
    },
    "broadcast": {"patterns": {"broadcast": "Sent {id}", "deliver": "Billed {id}"}},
    "json": {
        "fields": FIELDS | {"process": ["pod", "$file"]},
        "events": {"published": "sent", "acknowledged": "bill*"},
    },
    "json with a line": {
        "fields": FIELDS | {"process": "{$file}/{pod}", "size": "line"},
        "events": {"acknowledged": "billed"},
    },
}


def as_text(n: int) -> str:
    said = (f"Sent o{n} orders-1@{n}", f"Billed o{n} eu-orders-0@{n}.", f"Done é{n}", f"GET /a?n={n}")[n % 4]
    return f"2026-03-02 09:00:{n:02d},123 INFO [w-{n % 3}] {said}"


def as_json(n: int, **changed) -> str:
    event = ("sent", "billed", "ping")[n % 3]
    own = {"at": f"2026-03-02T09:00:{n:02d}Z", "pod": f"w-{n % 2}", "event": event, "msg": {"id": f"o{n}", "offset": n}}
    return json.dumps(own | changed)


VALUES = [None, "", " ", " x ", "\x1fx", "é", "\ud800", 7, -1, 1.5, 2.0, True, [], ["a"], {}, 2**70, "1,234", "id=5"]
TIMES = [
    "09:00:01",
    "2026-03-02",
    "2026/03/02 09:00:01",
    "2026-03-02 09:00:01,5 +0100",
    "2026-03-02T09:00:01.1234567891",
]
STARTS = [
    "",
    " ",
    "[",
    "\ufeff",
    "\x1b[1m",
    "a | ",
    "[pod/a/b] ",
    "Mar  2 09:00:00 h p[1]: ",
    "ERROR ",
    "{",
    "[{",
    "é | ",
]
STARTS += [f"{time} " for time in TIMES] + [f"2026-03-02T09:00:00.000000001Z stdout {tag} " for tag in "FP"]
SAID = [
    "Sent o1 orders-1@1",
    "Billed o1 a-b@x",
    "Billed o1 a-0@-1",
    "Done",
    "Done o2",
    "unDone o2",
    "Done\xa0o2",
    "billed",
    "",
]
SAID += [
    "x" * 5000 + " Done o3",
    "Suppressed 5 messages from w",
    "event=billed",
    "Done {id}",
    "\udcff Done o4",
    "Done\to5",
]
ENDS = [
    "",
    " topic=t",
    " offset=9",
    ' {"topic": "t"}',
    ' {"\\u0074opic": "t"}',
    " log=x stream=stdout",
    " line=3",
    " $file=x",
]
ODD_LINES = st.one_of(
    st.tuples(st.sampled_from(STARTS), st.sampled_from(SAID), st.sampled_from(ENDS)).map("".join),
    st.builds(
        lambda n, key, value: as_json(n, **{key: value}),
        st.integers(0, 2),
        st.sampled_from(
            ["at", "pod", "event", "msg", "msg.id", "ref", "line", "data", "$file", "__REALTIME_TIMESTAMP"]
        ),
        st.sampled_from([*VALUES, *TIMES, 1772442000, 1772442000.5]),
    ),
    st.builds(
        lambda key, value: as_json(1, msg={"id": "o", key: value}),
        st.sampled_from(["id", "offset"]),
        st.sampled_from(VALUES),
    ),
    st.sampled_from(["", 'a"b', "`", "a` - at `$", "\n", "\0", "é", "\ud800"]).map(lambda key: as_json(1, **{key: 1})),
    st.just(as_json(1, **{f"key{n}": n for n in range(MOST_KEYS)})),
    st.just(as_json(1, log="Done o7\n", stream="stdout").replace('"log"', '"\\u006cog"')),
    st.sampled_from([as_json(1)[:-3], as_json(1) * 2, as_json(1, log="Done o7\n", stream="stdout"), "{}", "[]", "7"]),
)


def assert_alike(mapping: str, blocks: list[list[str]], end: str = "\n") -> None:
    loaded = load_mapping(MAPPINGS[mapping])
    by_columns, by_records = (Extractor(loaded, "logs/billing-1.log") for _ in range(2))
    texts = ["\n".join(lines) + ("\n" if lines is not blocks[-1] else end) for lines in blocks]
    for block in blocks_of(text.encode(errors="surrogateescape") for text in texts):
        assert by_columns.events_of_block(block).to_pylist() == by_records.events(from_block(block)).to_pylist()
    assert by_columns.tally == by_records.tally


def regular(mapping: str, number: int) -> list[str]:
    return list(map(as_json if "json" in mapping else as_text, range(number)))


@pytest.mark.parametrize("mapping", MAPPINGS)
def test_regular_lines_are_not_read_as_records(monkeypatch, mapping: str) -> None:
    monkeypatch.setattr(extraction, "from_block", None)
    others = (
        [as_json(2, event=None), as_json(1, data=[1])] if "json" in mapping else ["", "\tat a.B(B.java:1)", "ERROR 5"]
    )

    assert_alike(mapping, [regular(mapping, 12) + others])


def test_the_keys_of_objects_are_learnt_once_each() -> None:
    keys = []

    for lines in (regular("json", 3), [as_json(1), as_json(2, rare=1), as_json(0, data=1)]):
        columns_in("\n".join(lines).encode(), load_mapping(MAPPINGS["json"]), keys)

    assert keys == ["at", "pod", "event", "msg", "rare"]


def test_objects_with_more_keys_than_are_learnt_are_not_read_as_records(monkeypatch) -> None:
    monkeypatch.setattr(extraction, "from_block", None)
    lines = [as_json(n, **{f"key{n}": n}) for n in range(MOST_KEYS + 5)]

    assert_alike("json", [lines[:5], lines, lines[:5]])


@settings(max_examples=examples(gate=60, full=3000), deadline=None)
@given(
    st.sampled_from(list(MAPPINGS)),
    st.lists(st.lists(st.tuples(st.integers(0, 6), ODD_LINES), max_size=2), min_size=1, max_size=2),
    st.sampled_from([0, 6]),
    st.sampled_from(["\n", "", "\r\n"]),
)
def test_both_ways_agree_with_irregular_lines_anywhere(mapping: str, irregular: list, number: int, end: str) -> None:
    blocks = [regular(mapping, number) for _ in irregular]
    for lines, odd in zip(blocks, irregular, strict=True):
        for at, line in odd:
            lines.insert(at, line)

    assert_alike(mapping, blocks, end)
