"""Importers on logs as their writers really write them, and as editors and other systems save them again."""

import json
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.trace import JsonLinesWriter, TraceEvent, read_jsonl
from causalcast.trace.importers import ImportUnusable, ShivizPatterns, opentelemetry, shiviz, tla
from causalcast.trace.importers.shiviz_logs import GOVECTOR
from tests.trace.inputs import AB, CHILD, PARENT, SAVED, clocked, document, rejections, rows, span, write
from tests.trace.public_logs import EVENT_FIRST, EXCERPTS, LOGS

RUN = 'a {"a":1}\ncast 7\nb {"b":1, "a":1}\ngot 7\n'
MEANINGS = {"broadcast": r"cast (?<message>\d+)$", "deliver": r"got (?<message>\d+)$"}


@pytest.mark.parametrize("name", [*LOGS, "spans"])
def test_a_log_is_the_same_however_it_is_saved(name: str, tmp_path: Path) -> None:
    text = (EXCERPTS / name).read_text("utf-8") if name in LOGS else f"{document(PARENT)}\n{document(CHILD)}\n"
    importer = LOGS.get(name, opentelemetry)
    clean = list(importer(write(tmp_path / "log", text)))

    for form, saved in SAVED.items():
        assert list(importer(write(tmp_path / "log", saved(text)))) == clean, form


def test_compression_that_is_cut_short_is_named(tmp_path: Path) -> None:
    for form in ("gzip", "bzip2", "zstd"):
        with pytest.raises(ImportUnusable, match="log: cannot be read"):
            list(shiviz(write(tmp_path / "log", SAVED[form](RUN)[:-6])))


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.lists(st.sampled_from(["INFO x", "  at y()", "state {", '{"k": 1}', "12"]), max_size=3), min_size=1),
    st.sampled_from(["", "1456966522870845696 "]),
    st.sampled_from(["", f"{GOVECTOR}\n\n", f"{GOVECTOR}\n"]),
    st.sampled_from(['"', '\\"']),
    st.sampled_from(["a", "7", "10.0.0.1:80"]),
)
def test_govector_events_come_back_with_all_their_lines(
    tmp_path_factory: pytest.TempPathFactory, texts: list[list[str]], stamp: str, header: str, quote: str, host: str
) -> None:
    events = ["\n".join([f"{stamp}{host} {{{quote}{host}{quote}:{n}}}", *text]) for n, text in enumerate(texts, 1)]

    found = list(shiviz(write(tmp_path_factory.getbasetemp() / "log", header + "\n".join(events) + "\n")))

    assert rejections(found) == []
    expected = [(host, {host: n}, "\n".join(text) or None) for n, text in enumerate(texts, 1)]
    assert [(event.process, event.clock, event.text) for event in clocked(found)] == expected


def test_an_event_behind_other_output_is_not_taken_for_text(tmp_path: Path) -> None:
    found = shiviz(write(tmp_path / "log", RUN + 'panic in a {"a":2}\nlost\n'))

    assert [line for line, _ in rejections(found)] == [5]


def test_a_log_with_the_text_first_needs_no_expression() -> None:
    path = EXCERPTS / "shiviz_voldemort.log"

    assert list(shiviz(path)) == list(shiviz(path, patterns=ShivizPatterns(EVENT_FIRST)))


def test_a_log_brings_its_expression_and_delimiter(tmp_path: Path) -> None:
    text = f'{EVENT_FIRST}\n== (?<trace>.*) ==\n== x ==\none\na {{"a":1}}\n== y ==\ntwo\na {{"a":1}}\n'

    found = clocked(shiviz(write(tmp_path / "log", text)))

    assert [(event.execution, event.text, event.line) for event in found] == [("x", "one", 5), ("y", "two", 8)]


def test_executions_of_one_name_stay_apart(tmp_path: Path) -> None:
    patterns = ShivizPatterns(delimiter="^=== (?<trace>.*) ===$", **MEANINGS)

    found = rows(shiviz(write(tmp_path / "log", f"=== run ===\n{RUN}" * 2), patterns=patterns))

    assert [row.process for row in found] == ["run/a", "run/b", "run (2)/a", "run (2)/b"]


@pytest.mark.parametrize("joined", [False, True])
def test_appended_runs_belong_together_by_their_count_not_their_date(joined: bool, tmp_path: Path) -> None:
    def appended(event: str, *seconds: int) -> str:
        return "".join(f" \n=== Execution #Mon Jan  2 15:04:{second} UTC 2006  ===\n{event}" for second in seconds)

    a, b = appended('a {"a":1}\ncast 7\n', 10, 30), appended('b {"b":1, "a":1}\ngot 7\n', 11, 31)
    logs = [write(tmp_path / str(n), text) for n, text in enumerate([a + b] if joined else [a, b])]

    found = list(shiviz(*logs, patterns=ShivizPatterns(**MEANINGS)))

    assert rejections(found) == []
    assert [f"{row.process} {row.origin}" for row in rows(found)] == ["1/a 1/a", "1/b 1/a", "2/a 2/a", "2/b 2/a"]
    with pytest.raises(ImportUnusable, match="a has 2 appended runs and c has 1"):
        list(shiviz(*logs, write(tmp_path / "c", appended('c {"c":1}\nlate\n', 32))))


@pytest.mark.parametrize("clock", [{"0": 1, "1": 1}, [[0, 1], [1, 1]], [["0", 1.0], ["1", "1"]]])
@pytest.mark.parametrize(
    ("send", "receive", "receives"), [(">", "<", ("0>1 5",)), ("Send", "Recv", ("0>1 5",)), ("Ask", "Handle", None)]
)
def test_tla_events_have_any_name(send: str, receive: str, receives: Any, clock: Any, tmp_path: Path) -> None:
    packet = {"snd": 0, "rcv": 1, "msg": 5}
    lines = [
        {"event": send, "node": 0, "pkt": packet | {"vc": {"0": 1}}},
        {"event": receive, "node": 1, "pkt": packet | {"vc": clock}},
    ]

    _, event = clocked(tla(write(tmp_path / "log", "\n".join(map(json.dumps, lines)))))

    assert (event.clock, event.receives, event.exact) == ({"0": 1, "1": 1}, receives, receives is not None)


def test_a_tla_trace_with_other_fields_asks_for_them(tmp_path: Path) -> None:
    with pytest.raises(ImportUnusable, match="--field process=PLACE"):
        list(tla(write(tmp_path / "log", '{"pid": 1, "vc": {"1": 1}}')))


def test_an_indented_array_is_refused_with_the_way_out(tmp_path: Path) -> None:
    with pytest.raises(ImportUnusable, match="one object a line"):
        list(tla(write(tmp_path / "log", json.dumps([{"node": 1}], indent=1))))


def test_spans_sent_again_and_other_signals_are_counted(tmp_path: Path) -> None:
    other = span("store", "02", 8, parentSpanId="01")
    lines = ['{"resourceMetrics":[{}]}', document(PARENT, CHILD), document(CHILD, other), '{"resourceLogs":[]}', "{}"]
    skipped = Counter[str]()

    found = list(opentelemetry(write(tmp_path / "log", "\n".join(lines)), skipped=skipped))

    assert ([event.sends for event in clocked(found)], rejections(found)) == ([f"{AB}/01", *[f"{AB}/02"] * 2], [])
    assert skipped == {"lines of metrics": 1, "lines of logs": 1, "spans that were sent again": 1}


@pytest.mark.parametrize("nothing", [None, "", "0" * 16, "AAAAAAAAAAA="])
def test_null_empty_and_zero_ids_name_nothing(nothing: str | None, tmp_path: Path) -> None:
    linked = span("web", "01", 1, parentSpanId=nothing, links=[{"traceId": AB, "spanId": nothing}, {}])
    bare = span("web", "", 2, spanId=nothing, links=None, endTimeUnixNano=None) | {"resource": None}

    found = list(opentelemetry(write(tmp_path / "log", document(linked, bare, {"scopeSpans": None}))))

    assert [(event.sends, event.receives) for event in clocked(found)] == [(f"{AB}/01", ()), (None, ())]
    assert rejections(found) == []


def test_the_namespace_belongs_to_the_name(tmp_path: Path) -> None:
    parts = {"shop": span("api", "01", 1), "bank": span("api", "02", 2)}
    for name, part in parts.items():
        part["resource"]["attributes"].append({"key": "service.namespace", "value": {"stringValue": name}})

    found = clocked(opentelemetry(write(tmp_path / "log", document(*parts.values()))))

    assert [event.process for event in found] == ["shop/api", "bank/api"]


def test_our_writer_goes_on_at_the_start_of_a_truncated_file(tmp_path: Path) -> None:
    with JsonLinesWriter(tmp_path / "a.jsonl") as writer:
        writer.write(TraceEvent("a", 1, "join"))
        writer.flush()
        writer.path.write_bytes(b"")
        writer.write(TraceEvent("a", 2, "leave"))

    assert list(read_jsonl(writer.path)) == [TraceEvent("a", 2, "leave")]
