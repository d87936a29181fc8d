"""One trace of spans in the forms of several tools."""

import json

from causalcast.trace.importers import jaeger, zipkin

TRACE, START = "00000000000000000a0b0c0d0e0f1011", 1_700_000_000_000_000
CALLS = [("shop", 1, None), ("shop", 2, 1), ("pay", 3, 2), ("pay", 4, 3), ("mail", 5, 4)]
"""Service, span and parent; a span begins as many microseconds after `START` as its number says."""


def of_jaeger(calls: list, kind: str = "CHILD_OF") -> dict:
    spans = [
        {"traceID": TRACE, "spanID": f"{span:016x}", "startTime": START + span, "duration": 9, "processID": f"p{name}"}
        | {"references": parent and [{"refType": kind, "traceID": TRACE.lstrip("0"), "spanID": f"{parent:X}"}]}
        for name, span, parent in calls
    ]
    return {"spans": spans, "processes": {f"p{name}": {"serviceName": name, "tags": []} for name, _, _ in calls}}


def of_zipkin(calls: list) -> list[dict]:
    return [
        {"traceId": TRACE, "id": f"{span:016x}", "timestamp": START + span, "localEndpoint": {"serviceName": name}}
        | ({"parentId": f"{parent:016x}"} if parent else {})
        for name, span, parent in calls
    ]


def stored(calls: list) -> list[dict]:
    return [span | {"process": {"serviceName": span["processID"][1:]}} for span in of_jaeger(calls)["spans"]]


def shared(calls: list, **mark: object) -> list[dict]:
    """Span 3 is the server's half of span 2."""
    renamed = [(name, span, 2 if parent == 3 else parent) for name, span, parent in calls]
    spans = {int(span["id"], 16): span for span in of_zipkin(renamed)}
    spans[2]["kind"] = "CLIENT"
    spans[3] |= {"id": spans[2]["id"], "parentId": spans[2]["parentId"], "kind": "SERVER", **mark}
    return list(spans.values())[::-1]


def in_parts(calls: list) -> list[dict]:
    return [{key: span[key] for key in ("traceId", "id", "localEndpoint")} for span in of_zipkin(calls)] + of_zipkin(
        calls
    )


def lines(items: list) -> str:
    return "".join(json.dumps(item) + "\n" for item in items)


FORMS = {
    "download": (jaeger, lambda calls: json.dumps({"data": [of_jaeger(calls)], "errors": None}, indent=2)),
    "follows from": (jaeger, lambda calls: json.dumps(of_jaeger(calls, "FOLLOWS_FROM"))),
    "traces twice": (jaeger, lambda calls: json.dumps([of_jaeger(calls)] * 2)),
    "stored spans": (jaeger, lambda calls: lines(stored(calls))),
    "spans": (zipkin, lambda calls: json.dumps(of_zipkin(calls), indent=2)),
    "traces": (zipkin, lambda calls: f"[\n{json.dumps(of_zipkin(calls))}\n]"),
    "lines": (zipkin, lambda calls: lines(of_zipkin(calls))),
    "shared": (zipkin, lambda calls: json.dumps(shared(calls, shared=True))),
    "shared without a mark": (zipkin, lambda calls: json.dumps(shared(calls))),
    "parts": (zipkin, lambda calls: json.dumps(in_parts(calls))),
}
