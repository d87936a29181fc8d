"""Jaeger's and Zipkin's JSON say what the same spans say as OTLP, in each form that these systems write."""

import json
from pathlib import Path

import pytest

from causalcast.trace import TraceEvent
from causalcast.trace.importers import ImportUnusable, Rejected, jaeger, opentelemetry, write_import, zipkin
from tests.audit.internals import run_command
from tests.audit.local import run_audit
from tests.trace.spans import CALLS, FORMS, START, TRACE, lines, of_jaeger, of_zipkin, shared, stored


def otlp(calls: list) -> dict:
    def part(service: str, span: int, parent: int | None) -> dict:
        ids = {"traceId": TRACE, "spanId": f"{span:016x}", "parentSpanId": f"{parent or 0:016x}"}
        resource = {"attributes": [{"key": "service.name", "value": {"stringValue": service}}]}
        return {"resource": resource, "scopeSpans": [{"spans": [ids | {"startTimeUnixNano": (START + span) * 1000}]}]}

    return {"resourceSpans": [part(*call) for call in calls]}


@pytest.mark.sampled(10)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("calls", "counts"),
    [(CALLS, {}), (CALLS[1:], {"unlogged-send": 1}), ([("shop", 1, 5), *CALLS[1:]], {"clock-order": 1})],
)
def test_each_form_gives_the_rows_and_the_verdict_of_otlp(tmp_path: Path, form: str, calls: list, counts: dict) -> None:
    importer, text = FORMS[form]
    (tmp_path / "theirs.json").write_text(text(calls))
    (tmp_path / "otlp.json").write_text(json.dumps(otlp(calls)))
    items, expected = list(importer(tmp_path / "theirs.json")), list(opentelemetry(tmp_path / "otlp.json"))
    write_import(items, tmp_path / "out")

    assert {item for item in items if type(item) is TraceEvent} == {e for e in expected if type(e) is TraceEvent}
    assert run_audit(tmp_path / "out").counts == counts


def test_several_servers_may_share_the_span_of_one_client(tmp_path: Path) -> None:
    spans = shared(CALLS, shared=True)
    server = next(span for span in spans if span.get("shared"))
    (tmp_path / "spans.json").write_text(json.dumps([*spans, *(server | {"timestamp": START + n} for n in (7, 8, 8))]))

    assert write_import(zipkin(tmp_path / "spans.json"), tmp_path / "out").clocked == len(CALLS) + 2
    assert run_audit(tmp_path / "out").counts == {}


@pytest.mark.parametrize(("name", "form"), [("jaeger", "download"), ("zipkin", "spans")])
def test_the_command_imports_them_and_the_audit_finds_a_reused_id(tmp_path: Path, name: str, form: str) -> None:
    (tmp_path / "spans.json").write_text(FORMS[form][1]([*CALLS, ("stock", 5, 1)]))

    assert run_command(["import", name, str(tmp_path / "spans.json"), "--out", str(tmp_path / "out")]) == 0
    assert run_audit(tmp_path / "out").counts == {"reused-identifier": 1}


@pytest.mark.parametrize(
    ("importer", "document", "said"),
    [
        (jaeger, otlp(CALLS), "use the format opentelemetry"),
        (jaeger, {"data": None, "errors": [{"code": 404, "msg": "trace not found"}]}, "an error.*trace not found"),
        (zipkin, {"data": [of_jaeger(CALLS)]}, "no JSON of Zipkin"),
        (zipkin, [{"traceId": "1", "id": "1", "binaryAnnotations": []}], "version 1"),
    ],
)
def test_another_format_is_refused_by_name(tmp_path: Path, importer, document: object, said: str) -> None:
    (tmp_path / "spans.json").write_text(json.dumps(document))

    with pytest.raises(ImportUnusable, match=said):
        list(importer(tmp_path / "spans.json"))


@pytest.mark.parametrize("value", [-1, 1e300, "soon", [], {"a": 1}])
def test_a_span_with_a_wrong_time_is_set_aside(tmp_path: Path, value: object) -> None:
    for importer, spans, key in ((jaeger, stored(CALLS), "startTime"), (zipkin, of_zipkin(CALLS), "timestamp")):
        (tmp_path / "spans.json").write_text(lines([*spans[:-1], spans[-1] | {key: value}]))

        assert [item.line for item in importer(tmp_path / "spans.json") if isinstance(item, Rejected)] == [5]
