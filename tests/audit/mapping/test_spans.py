"""Spans are matched by their context. `conformance.test_audit_of_spans` has recorded those of real instrumentations."""

import json

import pytest

from benchmarks.log_envelopes import plain, write_files
from causalcast.audit.mapping import records
from causalcast.audit.reading import text
from tests.audit.local import run_audit
from tests.audit.mapping.applications import RECORDED, WHOLE_RUN_OF_SPANS, recorded_spans

PRODUCER = 4
CONSUMER = 5


@pytest.mark.sampled(2)
@pytest.mark.parametrize("client", ["confluent_kafka", "kafka_python", "aiokafka", "pika", "celery"])
def test_the_lost_message_of_a_real_run_is_the_only_finding(client: str) -> None:
    result = run_audit(RECORDED / f"spans-{client}-loss.jsonl.gz", mapping=WHOLE_RUN_OF_SPANS)

    assert (result.counts, result.queue.doubts) == ({"lost": 1}, ())
    assert result.messages == (7 if client == "celery" else 10)


def test_a_retry_of_celery_that_is_not_due_is_not_lost() -> None:
    result = run_audit(RECORDED / "spans-celery-loss.jsonl.gz", mapping="opentelemetry")

    assert (result.counts, result.queue.edges) == ({}, {"retry": 1})


def test_a_send_within_a_send_is_one_message_wherever_a_block_ends(tmp_path, monkeypatch, limits) -> None:
    blocks = text.blocks
    monkeypatch.setattr(text, "blocks", lambda path, compression: blocks(path, compression, size=500))
    limits(records, MOST_JOINED=1)
    write_files(tmp_path, plain(recorded_spans("pika")))

    assert run_audit(tmp_path, mapping=WHOLE_RUN_OF_SPANS).counts == {"lost": 1}


def export(pod: str, kind: int, second: int, attributes: dict, **more: object) -> dict:
    def listed(values: dict) -> list[dict]:
        typed = {key: {"intValue" if type(v) is int else "stringValue": str(v)} for key, v in values.items()}
        return [{"key": key, "value": value} for key, value in typed.items()]

    start = (1_700_000_000 + second) * 10**9
    span = {"kind": kind, "startTimeUnixNano": str(start), "endTimeUnixNano": str(start + 10**8)}
    span |= {"attributes": listed({"messaging.destination.name": "orders"} | attributes), **more}
    span["links"] = [{"attributes": listed(link)} for link in more.get("links", ())]
    resource = {"attributes": listed({"service.name": pod.partition("-")[0], "service.instance.id": pod})}
    return {"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": [span]}]}]}


def test_messaging_spans_of_old_and_new_conventions_are_read(tmp_path) -> None:
    def old(offset: int) -> dict:
        return {"messaging.kafka.destination.partition": 0, "messaging.kafka.message.offset": offset}

    def new(offset: int) -> dict:
        return {"messaging.destination.partition.id": "0", "messaging.kafka.offset": offset}

    process = {"messaging.operation.type": "process"}
    exports = [export("api-1", 4, n, old(n) | {"messaging.operation": "publish"}) for n in range(5)]
    exports += [
        export("billing-1", 3, 5, {"messaging.operation.type": "receive", "messaging.batch.message_count": 2}),
        export("billing-1", 5, 6, process | {"messaging.batch.message_count": 2}, links=[new(0), new(1)]),
        export("billing-2", 5, 8, process | new(2), status={"code": 2}),
        export("billing-2", 5, 9, old(3)),
        *(export(pod, 5, second, process | new(4)) for pod, second in (("billing-1", 12), ("billing-2", 15))),
    ]
    write_files(tmp_path, {"spans.jsonl": "".join(json.dumps(each) + "\n" for each in reversed(exports))})

    result = run_audit(tmp_path, mapping="guess", grace=0)

    assert [(each.kind, each.group, each.message) for each in result.findings] == [
        ("lost", "billing", "0/2"),
        ("duplicate", "billing", "0/4"),
    ]


def audit(folder, spans):
    return run_audit(
        write_files(folder, {"spans.jsonl": "\n".join(map(json.dumps, spans))}), mapping=WHOLE_RUN_OF_SPANS
    )


def test_a_process_span_below_a_receive_span_is_the_handling(tmp_path) -> None:
    spans = []
    for n in range(1, 4):
        failure = {"status": {"code": 2}} if n == 2 else {}
        spans += [
            export("api-1", PRODUCER, n, {}, spanId=f"a{n}"),
            export("pay-1", CONSUMER, n + 1, {}, spanId=f"c{n}", parentSpanId=f"b{n}", **failure),
            export("pay-1", CONSUMER, n + 1, {"messaging.operation": "receive"}, spanId=f"b{n}", parentSpanId=f"a{n}"),
        ]

    result = audit(tmp_path, spans)

    assert (result.messages, [each.message for each in result.lost]) == (3, ["a2"])


@pytest.mark.parametrize("has_ids", [True, False])
def test_without_a_shared_context_the_ids_count_and_without_both_there_is_no_pass(tmp_path, has_ids: bool) -> None:
    spans = []
    for n in range(1, 4):
        named = {"messaging.message.id": f"m{n}"} if has_ids else {}
        spans.append(export("api-1", PRODUCER, n, named, spanId=f"a{n}"))
        spans += [export("pay-1", CONSUMER, n + 1, named, spanId=f"b{n}", parentSpanId=f"f{n}")] * (n != 2)

    result = audit(tmp_path, spans)

    assert [each.message for each in result.lost] == ["m2"] * has_ids
    assert result.verdict == ("fail" if has_ids else "inconclusive")
