"""Any log, with any mapping or preset, in any envelope, gives the findings of the plain files."""

import bz2
import contextlib
import gzip
import io
import itertools
import json
import lzma
import random
import tarfile
import zipfile
from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from benchmarks import log_envelopes
from benchmarks.log_envelopes import ENVELOPES, plain, write_files
from causalcast.audit import InputUnusable, pipeline
from causalcast.audit.broadcasts.live import follow
from causalcast.audit.engine.spark import running
from causalcast.audit.mapping import unwrapping
from causalcast.audit.mapping.envelopes.prefixes import entry_on
from causalcast.audit.mapping.envelopes.responses import missing_pages, response_in
from causalcast.audit.mapping.file import load_mapping
from causalcast.audit.mapping.files import find_logs
from causalcast.audit.mapping.times import time_of
from causalcast.audit.queues import reading
from causalcast.audit.reading import archives, reader
from tests.audit.local import run_audit
from tests.audit.mapping.applications import APPLICATIONS
from tests.effort import examples

TEXT = APPLICATIONS["text"]
JSON = APPLICATIONS["json"]
PAIRS = list(itertools.product(APPLICATIONS, ENVELOPES))
ONE_FOR_EACH = list(zip(itertools.cycle(APPLICATIONS), ENVELOPES))


def essence(result) -> tuple:
    groups = [(g.handled, g.redelivered, g.dead_lettered, g.lost) for g in result.queue.groups] if result.queue else ()
    findings = sorted((each.kind, each.message, each.cause or "") for each in result.findings)
    return result.verdict, result.events, len(result.processes), findings, groups


@pytest.fixture(scope="module")
def expected(tmp_path_factory) -> dict[str, tuple]:
    found = {}
    for name, (log, mapping, counts) in APPLICATIONS.items():
        result = run_audit(write_files(tmp_path_factory.mktemp("plain"), plain(log)), mapping=mapping)
        assert result.counts == counts
        found[name] = essence(result)
    return found


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("application", "envelope"), PAIRS if examples(gate=0, full=1) else ONE_FOR_EACH)
def test_an_envelope_changes_no_finding(tmp_path, expected, application: str, envelope: str) -> None:
    log, mapping, _ = APPLICATIONS[application]

    result = run_audit(write_files(tmp_path, ENVELOPES[envelope](log)), mapping=mapping)

    assert essence(result) == expected[application]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("application", ["opentelemetry", "rq", "dramatiq"])
@pytest.mark.parametrize("lines_in_a_file", [7, 8])
def test_rotations_between_related_lines_change_no_finding(tmp_path, expected, application, lines_in_a_file):
    log, mapping, _ = APPLICATIONS[application]
    files = {}
    for name, text in plain(log).items():
        lines = text.splitlines(keepends=True)
        for number, start in enumerate(reversed(range(0, len(lines), lines_in_a_file))):
            files[f"{name}.{number}".removesuffix(".0")] = "".join(lines[start : start + lines_in_a_file])

    assert essence(run_audit(write_files(tmp_path, files), mapping=mapping)) == expected[application]


@pytest.mark.sampled(1)
@pytest.mark.usefixtures("spark")
@pytest.mark.parametrize(("application", "envelope"), random.Random(0).sample(PAIRS, examples(gate=2, full=len(PAIRS))))
def test_an_envelope_changes_no_finding_on_spark(tmp_path, expected, application: str, envelope: str) -> None:
    log, mapping, _ = APPLICATIONS[application]

    result = pipeline.run_audit(write_files(tmp_path, ENVELOPES[envelope](log)), mapping=mapping, engine="spark")

    assert essence(result) == expected[application]


@pytest.mark.parametrize("application", examples(gate=["json"], full=sorted(APPLICATIONS.keys() - {"broadcast"})))
def test_the_executors_read_every_envelope_as_the_driver_does(spark, tmp_path, application: str) -> None:
    """Behind the reading, a queue's audit knows no envelopes. So one job does for all of them."""
    log, source, _ = APPLICATIONS[application]
    mapping = load_mapping(source)
    for number, envelope in enumerate(ENVELOPES.values()):
        write_files(tmp_path / str(number), envelope(log))
    files = [file for folder in sorted(tmp_path.iterdir()) for file in find_logs(mapping, [folder]).files]
    spans = list(enumerate(reading.spans_of(files)))
    read = partial(reading.read_spans, mapping)

    with running(spark, None, None) as engine:
        on_spark = engine.run("Reading", read, [spans]).results

    assert on_spark == list(read(spans))
    assert sum(isinstance(each, reading.Receipt) for each in on_spark) == len(spans) >= len(ENVELOPES)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("envelope", ["kubectl --prefix", "kubelet", "loki", "kibana csv", "logcli -o jsonl", "tar"])
def test_the_evidence_names_the_pods_and_quotes_their_lines(tmp_path, envelope: str) -> None:
    result = run_audit(write_files(tmp_path, ENVELOPES[envelope](TEXT.log)), mapping=TEXT.mapping)

    assert [each.process for each in result.processes] == ["api", "w-0", "w-1"]
    assert all(f"order {line.message} " in line.text for each in result.findings for line in each.evidence)


def test_the_order_of_an_unsorted_export_is_that_of_its_times(tmp_path, expected) -> None:
    log = random.Random(1).sample(TEXT.log, len(TEXT.log))

    result = run_audit(write_files(tmp_path, ENVELOPES["elasticsearch hits"](log)), mapping=TEXT.mapping)

    assert essence(result) == expected["text"]


def test_split_lines_are_joined_wherever_a_file_is_cut(tmp_path, limits, expected) -> None:
    limits(reader, SPAN_BYTES=40_000)
    lines = []
    for line in JSON.log:
        text = json.dumps({"padding": "x" * 40_000} | line.parsed) + "\n"
        parts = (text[at : at + 16_384] for at in range(0, len(text), 16_384))
        lines += [json.dumps({"log": part, "stream": "stdout", "attrs": {"tag": line.pod}}) for part in parts]

    result = run_audit(write_files(tmp_path, {"all.log": "\n".join(lines) + "\n"}), mapping=JSON.mapping)

    assert essence(result) == expected["json"]


def test_watch_waits_for_the_rest_of_a_split_line(tmp_path) -> None:
    whole = f"{TEXT.log[0].nano} stdout F {TEXT.log[0].text}\n"
    write_files(tmp_path, {"0.log": f"{whole}{TEXT.log[1].nano} stdout P Rece\n"})

    (found,), _ = follow.poll(tmp_path, "", load_mapping(TEXT.mapping))

    assert found.data == whole.encode()


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("envelope", "application", "changes"),
    [
        ("docker", JSON, {"fields": {"event": "log.msg", "id": "log.id", "key": "log.key", "time": "time"}}),
        ("gcloud logging read", JSON, {"fields": {"process": "resource.labels.pod_name", "id": "jsonPayload.id"}}),
        ("elasticsearch hits", JSON, {"fields": {"process": "_source.kubernetes.pod.name", "event": "_source.msg"}}),
        ("cloudwatch csv", JSON, {"fields": {"process": "logStreamName", "event": "message.msg", "id": "message.id"}}),
        ("logcli -o jsonl", TEXT, {"fields": {"process": "labels.pod", "time": "timestamp"}}),
        ("compose", TEXT, {"fields": {"process": "$container"}}),
        ("kubectl --prefix", TEXT, {"patterns": {"every_line": "[pod/{process}/app]"}}),
        ("journalctl", TEXT, {"patterns": {"published": 'node api[*]: * Published order {id} for "{key}"'}}),
    ],
)
def test_a_mapping_may_name_parts_of_the_envelope(tmp_path, expected, envelope: str, application, changes) -> None:
    mapping = application.mapping | {key: application.mapping.get(key, {}) | more for key, more in changes.items()}

    result = run_audit(write_files(tmp_path, ENVELOPES[envelope](application.log)), mapping=mapping)

    assert essence(result) == expected["text"]


def test_a_file_that_the_options_name_stays_a_process(tmp_path) -> None:
    log, mapping, counts = APPLICATIONS["broadcast"]
    write_files(tmp_path, ENVELOPES["journalctl -u"](log))

    assert run_audit(tmp_path, mapping=mapping, processes=["a", "b", "c"]).counts == counts


@pytest.mark.sampled(1)
@pytest.mark.parametrize("start", ["INFO | ", "2026-03-02T09:00:00Z INFO worker[3]: ", "2026-03-02T09:00:00Z so far: "])
def test_an_applications_own_prefix_is_no_envelope(tmp_path, start: str) -> None:
    write_files(tmp_path, {"w.log": f"{start}done 1\n"})

    result = run_audit(tmp_path, mapping={"patterns": {"acknowledged": "done {id}"}})

    assert [each.process for each in result.processes] == ["w"]


@pytest.mark.parametrize(
    ("prefix", "origin", "has_time"),
    [
        ("Mon 2026-03-02 09:00:00 UTC node w.service[7]:", "node/w.service", True),
        ("1772442000.000000 node w[7]:", "node/w", True),
        ("[    5.000000] node w[7]:", "node/w", False),
        ("Mar 02 09:00:00 w[7]:", "w", True),
        ("<13>1 - node w 7 - -", "node/w", False),
        ("2026-03-02T09:00:00.5Z stdout F:further", None, True),
    ],
)
def test_the_rarer_prefixes_are_taken_apart(prefix: str, origin: str | None, has_time: bool) -> None:
    entry = entry_on(f"{prefix} {TEXT.log[0].text}")

    assert (entry.line, entry.process or entry.tag) == (TEXT.log[0].text, origin)
    assert time_of(entry.time) if has_time else entry.time is None


@pytest.mark.parametrize(
    "line", ['{"__REALTIME_TIMESTAMP": "1", "MESSAGE": null}', "Mar 02 09:00:00 node w[7]: [1.2K blob data]"]
)
def test_a_line_that_journalctl_left_out_makes_no_pass(tmp_path, line: str) -> None:
    result = run_audit(write_files(tmp_path, plain(HEALTHY) | {"journal.log": line}), mapping=TEXT.mapping)

    assert result.verdict == "inconclusive"
    assert "--all" in result.queue.doubts[0]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("envelope", ["elasticsearch hits", "google cloud csv"])
def test_a_parsed_event_with_a_stack_trace_counts_once(tmp_path, expected, envelope: str) -> None:
    log = [line._replace(text=json.dumps(line.parsed | {"message": "slow\n  at bill()"})) for line in JSON.log]

    assert essence(run_audit(write_files(tmp_path, ENVELOPES[envelope](log)), mapping=JSON.mapping)) == expected["json"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("titles", ["TIMESTAMP,MESSAGE,LOGSTREAMNAME", "Timestamp,Message,Log Stream Name"])
def test_the_titles_of_an_export_may_be_spelt_otherwise(tmp_path, expected, titles: str) -> None:
    _, _, rows = ENVELOPES["cloudwatch csv"](TEXT.log)["export.csv"].partition("\n")

    result = run_audit(write_files(tmp_path, {"export.csv": f"{titles}\n{rows}"}), mapping=TEXT.mapping)

    assert essence(result) == expected["text"]


def test_an_applications_own_table_is_no_export(tmp_path) -> None:
    table = "time,msg,id,message\n" + "".join(f"{JSON.log[n].iso},finished,o-{n},for id=7\n" for n in range(2))

    assert run_audit(write_files(tmp_path, {"w.csv": table}), mapping=JSON.mapping).messages == 2


@pytest.mark.parametrize("form", [str, lambda text: {"text": text}, lambda text: [1, text]])
def test_an_unknown_export_is_not_read_as_one_line(tmp_path, form) -> None:
    export = {"answer": {"rows": [form(f"done {n} at last") for n in range(3)]}}

    with pytest.raises(InputUnusable, match="no line"):
        run_audit(
            write_files(tmp_path, {"a.json": json.dumps(export)}), mapping={"patterns": {"acknowledged": "done {id}"}}
        )


def _with_total(response: dict, total: int, relation: str = "eq") -> dict:
    return response | {"hits": response["hits"] | {"total": {"value": total, "relation": relation}}}


HEALTHY = [line for line in TEXT.log if any(f"o-{n} " in line.text for n in range(6))]
PAGED = {
    "cloudwatch": (log_envelopes.cloudwatch, lambda page: page | {"nextToken": "t"}),
    "insights": (lambda log: log_envelopes.insights(log) | {"statistics": {"recordsMatched": 18.0}}, dict),
    "elasticsearch": (lambda log: _with_total(log_envelopes.elasticsearch(log), 18), dict),
    "datadog": (log_envelopes.datadog, lambda page: page | {"meta": {"page": {"after": "t"}}}),
    "google": (log_envelopes.google, lambda page: page | {"nextPageToken": "t"}),
}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("api", PAGED)
def test_one_page_of_more_makes_no_pass_and_all_pages_do(tmp_path, api: str) -> None:
    page, continued = PAGED[api]
    first = json.dumps(continued(page(HEALTHY[:9])))
    last = json.dumps(page(HEALTHY[9:]))
    audit = partial(run_audit, mapping=TEXT.mapping)

    alone = audit(write_files(tmp_path / "one", {"1.json": first}))

    assert alone.verdict == "inconclusive"
    assert "1.json is one page of more" in alone.queue.doubts[0]
    assert audit(write_files(tmp_path / "two", {"1.json": first, "2.json": last})).verdict == "pass"
    assert audit(write_files(tmp_path / "joined", {"all.json": f"{first}\n{last}\n"})).verdict == "pass"


def _incomplete(*responses: dict) -> list[int]:
    """Return the indices of the responses that are said to lack something."""
    pages = [(str(index), response_in(each).page) for index, each in enumerate(responses)]
    return [int(sentence.split()[0]) for sentence in missing_pages(pages)]


@pytest.mark.parametrize("api", ["cloudwatch", "datadog", "google"])
def test_the_last_page_of_another_search_completes_nothing(api: str) -> None:
    page, continued = PAGED[api]
    of_api = [line for line in HEALTHY if line.pod == "api"]
    of_worker = [line for line in HEALTHY if line.pod == "w-0"]
    firsts = [continued(page(of_api[:3])), continued(page(of_worker[:3]))]

    assert _incomplete(*firsts, page(of_api[3:])) == [1]
    assert _incomplete(*firsts, page(HEALTHY)) == [0, 1]
    assert len(_incomplete(*firsts, page([]))) == 1
    assert _incomplete(*firsts, page(of_api[3:]), page([])) == []


@pytest.mark.parametrize(
    "response",
    [
        log_envelopes.datadog(HEALTHY) | {"meta": {"warnings": [{"code": "unknown_index"}]}},
        log_envelopes.elasticsearch(HEALTHY) | {"_clusters": {"total": 2, "skipped": 1}},
        log_envelopes.insights(HEALTHY) | {"status": "Running"},
        log_envelopes.loki(TEXT.log * 5),
        {"nextPageToken": "t"},
    ],
)
def test_each_sign_of_a_partial_result_is_seen(response: dict) -> None:
    assert _incomplete(response) == [0]


def test_a_search_that_was_cut_short_fails_a_broadcast(tmp_path) -> None:
    log, mapping, _ = APPLICATIONS["broadcast"]
    response = log_envelopes.elasticsearch(log[:4]) | {"timed_out": True}

    result = run_audit(write_files(tmp_path, {"hits.json": json.dumps(response)}), mapping=mapping)

    assert [(each.kind, "did not finish" in each.detail) for each in result.findings] == [("absent-log", True)]


def test_what_is_beyond_a_limit_or_damaged_is_refused(tmp_path, limits) -> None:
    with tarfile.open(fileobj=(tar := io.BytesIO()), mode="w") as archive:
        archive.addfile(tarfile.TarInfo("a.log"))
    files = {**ENVELOPES["zip"](TEXT.log), **ENVELOPES["loki"](TEXT.log), "cut.tar": tar.getvalue()[:512] + b"b.log"}
    write_files(tmp_path, files | {"cut.zip": files["logs.zip"][:-30]})
    limits(unwrapping, MAX_RESPONSE_BYTES=100)
    limits(archives, MAX_UNPACKED_BYTES=100)

    refusals = {"logs.zip": "unpack it", "export.json": "each page", "cut.tar": "damaged", "cut.zip": "damaged"}
    for name, refusal in refusals.items():
        with pytest.raises(InputUnusable, match=f"{name}: .*{refusal}"):
            run_audit(tmp_path / name, mapping=TEXT.mapping)


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress, None])
def test_an_archive_with_a_cut_or_a_wrong_byte_is_refused_or_whole(compress) -> None:
    packed = ENVELOPES["zip"](HEALTHY)["logs.zip"]
    if compress is not None:
        packed = compress(gzip.decompress(ENVELOPES["tar"](HEALTHY)["pods.tar.gz"]))
    whole = archives.unpack(io.BytesIO(packed)).data

    assert compress is lzma.compress or archives.unpack(io.BytesIO(packed + bytes(512))).data == whole
    for at in range(0, len(packed), examples(gate=3, full=1)):
        for damaged in (packed[:at], packed[:at] + bytes([packed[at] ^ 1]) + packed[at + 1 :]):
            with contextlib.suppress(OSError):
                assert archives.unpack(io.BytesIO(damaged)).data == whole, at


@pytest.mark.parametrize(("envelope", "refusal"), [("loki", ":1: not JSON"), ("kibana csv", ":61: not CSV")])
def test_the_guess_says_why_it_cannot_read_an_export(tmp_path, envelope: str, refusal: str) -> None:
    write_files(tmp_path, {name: text[:-9] for name, text in ENVELOPES[envelope](TEXT.log).items()})

    with pytest.raises(InputUnusable, match=refusal):
        run_audit(tmp_path, mapping="guess")


def test_an_archive_that_was_unpacked_in_place_is_read_once(tmp_path, expected) -> None:
    with zipfile.ZipFile(write_files(tmp_path, ENVELOPES["zip"](TEXT.log)) / "logs.zip") as archive:
        archive.extractall(tmp_path)

    assert essence(run_audit(tmp_path, mapping=TEXT.mapping)) == expected["text"]


@settings(max_examples=examples(gate=40, full=2000), deadline=None)
@given(st.data())
def test_a_response_with_any_value_in_any_place_is_read_without_an_error(data) -> None:
    makers = ("cloudwatch", "insights", "loki", "elasticsearch", "datadog", "google")
    response = place = getattr(log_envelopes, data.draw(st.sampled_from(makers)))(JSON.log[:2])
    while True:
        key = data.draw(st.sampled_from(list(place) if isinstance(place, dict) else range(len(place))))
        if not (place[key] and isinstance(place[key], dict | list) and data.draw(st.integers(0, 4))):
            break
        place = place[key]
    place[key] = data.draw(st.sampled_from([None, 1, -1.5, "", "x", [], [1], [[]], {}, {"a": 1}, True]))

    chunks = map(unwrapping.Unwrapper().unwrapped, unwrapping.from_responses([json.dumps(response).encode()]))

    assert sum(len(some.records) + len(some.pages) for some in chunks) > 0


def _hits(number: int, first: int = 0, **total) -> dict:
    log = [TEXT.log[0]._replace(millis=TEXT.log[0].millis + n) for n in range(first, first + number)]
    return {"took": 1, "hits": {"hits": log_envelopes.elasticsearch(log)["hits"]["hits"], **total}}


@pytest.mark.parametrize("total", [{}, {"total": {"value": 10, "relation": "gte"}}])
def test_without_an_exact_total_only_a_short_page_ends_a_search(total: dict) -> None:
    assert _incomplete(_hits(20, **total)) == [0]
    assert _incomplete(_hits(20, **total), _hits(20, 20, **total)) == [0, 1]
    assert _incomplete(_hits(20, **total), _hits(10, 20, **total)) == []


def test_an_empty_object_is_the_last_page_of_google(tmp_path) -> None:
    pages = {"1.json": json.dumps(log_envelopes.google(HEALTHY) | {"nextPageToken": "t"}), "2.json": "{}\n"}

    assert run_audit(write_files(tmp_path, pages), mapping=TEXT.mapping).verdict == "pass"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("indent", [None, 2])
@pytest.mark.parametrize("lines", [999, 1000])
def test_a_download_at_grafanas_limit_is_cut(tmp_path, lines: int, indent: int | None) -> None:
    entries = [
        {
            "line": f"{('Got', 'Done')[n % 2]} {n // 2}",
            "timestamp": f"{1772442000 + n}000000000",
            "fields": {"pod": "a"},
        }
        for n in range(lines)
    ]
    mapping = {"patterns": {"received": "Got {id}", "acknowledged": "Done {id}"}}

    result = run_audit(write_files(tmp_path, {"a.json": json.dumps(entries, indent=indent)}), mapping=mapping)

    assert result.verdict == ("inconclusive" if lines == 1000 else "pass")


def test_kibanas_numbers_are_those_of_other_logs(tmp_path) -> None:
    rows = [f'"{1_772_442_000_000 + n:,}",done,"{n:,}",0,"{n + 5000:,}"\n' for n in range(998, 1004) if n != 1001]
    sent = [json.dumps({"at": 1_772_442_000_000, "step": "sent", "order": n}) + "\n" for n in range(998, 1004)]
    fields = {"process": "$file", "event": "step", "id": "order", "partition": "part", "offset": "offset", "time": "at"}
    files = {"billing.csv": "at,step,order,part,offset\n" + "".join(rows), "api.log": "".join(sent)}

    result = run_audit(
        write_files(tmp_path, files),
        mapping={"fields": fields, "events": {"published": "sent", "acknowledged": "done"}},
        grace=0,
    )

    assert ([each.message for each in result.lost], result.quarantined) == (["1001"], 0)
    assert result.queue.logs[1].last_ns == 1_772_442_001_003 * 10**6
