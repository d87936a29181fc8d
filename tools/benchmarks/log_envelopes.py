"""Puts the lines of applications into the envelopes of collectors, for the tests and the measures of the audit.

Nothing here shares code with the audit's reading of these envelopes. The modules of
`causalcast.audit.mapping.envelopes` name the sources of the shapes.
"""

import csv
import gzip
import io
import json
import tarfile
import zipfile
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

Files = dict[str, str | bytes]


class LoggedLine(NamedTuple):
    """One line of a pod, and the milliseconds since 1970 at which it was written."""

    pod: str
    millis: int
    text: str

    @property
    def moment(self) -> datetime:
        return datetime.fromtimestamp(self.millis / 1000, UTC)

    @property
    def iso(self) -> str:
        return f"{self.moment:%Y-%m-%dT%H:%M:%S}.{self.millis % 1000:03d}Z"

    @property
    def nano(self) -> str:
        return f"{self.iso[:-1]}000000Z"

    @property
    def parsed(self) -> dict[str, Any] | None:
        """The line's fields, if it is JSON."""
        return json.loads(self.text) if self.text.startswith('{"') and self.text.endswith("}") else None


Log = Sequence[LoggedLine]


def write_files(folder: Path, files: Files) -> Path:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return folder


def _lines(name: str, form: Callable[[LoggedLine], Any], *, newest_first: bool = False) -> Callable[[Log], Files]:
    """Return an envelope that gives text or an object for each line. `name` may have `{pod}`."""

    def wrap(log: Log) -> Files:
        files: dict[str, list[str]] = {}
        for line in log[::-1] if newest_first else log:
            made = form(line)
            files.setdefault(name.format(pod=line.pod), []).append(made if isinstance(made, str) else json.dumps(made))
        return {path: "\n".join(lines) + "\n" for path, lines in files.items()}

    return wrap


def _document(form: Callable[[Log], Any], indent: int | None = 2) -> Callable[[Log], Files]:
    return lambda log: {"export.json": json.dumps(form(log), indent=indent)}


def _table(form: Callable[[LoggedLine], dict[str, Any]]) -> Callable[[Log], Files]:
    def wrap(log: Log) -> Files:
        rows = [form(line) for line in reversed(log)]
        text = io.StringIO()
        writer = csv.DictWriter(text, list({title: None for row in rows for title in row}))
        writer.writeheader()
        writer.writerows(rows)
        return {"export.csv": text.getvalue()}

    return wrap


def _split_cri(line: LoggedLine) -> str:
    half = len(line.text) // 2
    parts = (f"stdout P {line.text[:half]}", "stderr F a warning in between", f"stdout F {line.text[half:]}")
    return "\n".join(f"{line.nano} {part}" for part in parts)


def _journal(line: LoggedLine) -> dict[str, Any]:
    return {
        "__CURSOR": "s=6c;i=1",
        "__REALTIME_TIMESTAMP": str(line.millis * 1000),
        "_HOSTNAME": "node",
        "_SYSTEMD_UNIT": line.pod,
        "SYSLOG_IDENTIFIER": "python",
        "MESSAGE": list(f"\x1b[32m{line.text}\x1b[0m".encode()) if line.millis % 2 else line.text,
    }


def cloudwatch(log: Log) -> dict[str, Any]:
    events = [
        {"logStreamName": e.pod, "timestamp": e.millis, "message": e.text, "ingestionTime": e.millis + 900} for e in log
    ]
    return {"events": events, "searchedLogStreams": []}


def _fluent_bit(line: LoggedLine) -> LoggedLine:
    record = {"time": line.nano, "stream": "stdout", "log": line.text, "kubernetes": {"pod_name": line.pod}}
    return LoggedLine("node-7", line.millis, json.dumps(record))


def _insights_row(line: LoggedLine) -> dict[str, str]:
    return {"@timestamp": line.iso[:-1].replace("T", " "), "@message": line.text, "@logStream": line.pod}


def insights(log: Log) -> dict[str, Any]:
    rows = [[{"field": key, "value": value} for key, value in _insights_row(e).items()] for e in reversed(log)]
    return {"results": rows, "statistics": {"recordsMatched": float(len(log))}, "status": "Complete"}


def loki(log: Log) -> dict[str, Any]:
    streams: dict[tuple[str, int], list[list[str]]] = {}
    for line in reversed(log):
        streams.setdefault((line.pod, line.millis % 2), []).append([f"{line.millis}000000", line.text])
    result = [
        {"stream": {"pod": pod, "stream": ("stdout", "stderr")[odd]}, "values": values}
        for (pod, odd), values in streams.items()
    ]
    return {"status": "success", "data": {"resultType": "streams", "result": result}}


def _hit(line: LoggedLine) -> dict[str, Any]:
    shipped = {"@timestamp": line.iso, "kubernetes": {"pod": {"name": line.pod}}, "agent": {"type": "filebeat"}}
    return {"_index": "logs", "_id": f"x{line.millis}", "_source": shipped | (line.parsed or {"message": line.text})}


def elasticsearch(log: Log) -> dict[str, Any]:
    hits = {"total": {"value": len(log), "relation": "eq"}, "hits": [_hit(line) for line in reversed(log)]}
    return {"took": 3, "timed_out": False, "_shards": {"total": 1, "failed": 0}, "hits": hits}


def _kibana_row(line: LoggedLine) -> dict[str, str]:
    time = f"{line.moment:%b} {line.moment.day}, {line.moment.year} @ {line.iso[11:-1]}"
    return {"@timestamp": time, "_id": f"x{line.millis}", "kubernetes.pod.name": line.pod, "message": line.text}


def datadog(log: Log) -> dict[str, Any]:
    def entry(line: LoggedLine) -> dict[str, Any]:
        own = line.parsed or {"msg": line.text}
        said = {"timestamp": line.iso, "host": "node", "service": "shop", "tags": [f"pod_name:{line.pod}"]}
        return {"id": "AQAA", "type": "log", "attributes": said | {"message": own.pop("msg", ""), "attributes": own}}

    return {"data": [entry(line) for line in reversed(log)], "meta": {"status": "done", "request_id": "r"}}


def _datadog_row(line: LoggedLine) -> dict[str, str]:
    return {"Date": line.iso, "Host": f'"{line.pod}"', "Service": '"shop"', "Content": line.text}


def _log_entry(line: LoggedLine) -> dict[str, Any]:
    payload = {"textPayload": line.text} if line.parsed is None else {"jsonPayload": line.parsed}
    resource = {"type": "k8s_container", "labels": {"pod_name": line.pod}}
    return {"insertId": f"x{line.millis}", **payload, "resource": resource, "timestamp": line.nano}


def google(log: Log) -> dict[str, Any]:
    return {"entries": [_log_entry(line) for line in log]}


def _google_row(line: LoggedLine) -> dict[str, Any]:
    own = {f"jsonPayload.{key}": value for key, value in (line.parsed or {}).items()}
    if not own or any(isinstance(value, list) for value in own.values()):
        own = {"textPayload": line.text}
    return {"insertId": f"x{line.millis}", **own, "resource.labels.pod_name": line.pod, "timestamp": line.nano}


def _grafana_row(line: LoggedLine) -> dict[str, str]:
    times = {"Date": line.iso, "Time": line.iso[:19], "tsNs": f"{line.millis}000000"}
    return {**times, "Line": line.text, "id": f"{line.millis}_a", "job": "shop", "pod": line.pod, "stream": "stdout"}


def _grafana_body_row(line: LoggedLine) -> dict[str, str]:
    labels = {"instance": "node", "container": line.pod}
    return {"Date": line.iso, "timestamp": line.iso[:19], "body": line.text, "id": f"{line.millis}_a", **labels}


def _grafana_entry(line: LoggedLine) -> dict[str, Any]:
    return {"line": line.text, "timestamp": f"{line.millis}000000", "date": line.iso, "fields": {"pod": line.pod}}


def _filebeat_row(line: LoggedLine) -> dict[str, str]:
    """Return a row of a Kibana that escapes formulas, for hosts whose shippers call the line differently."""
    columns = {"message": "-", "log": "-", "log" if line.pod.endswith("1") else "message": line.text}
    return {"'@timestamp": _kibana_row(line)["@timestamp"], "host.name": line.pod, **columns}


def _rotated_pods(log: Log) -> Files:
    """Return a kubelet's folders after a rotation and a restart of each container."""
    third = len(log) // 3
    rotated = {f"{name}.20260302-090000.gz": gzip.compress(text) for name, text in _as_bytes(_pods(log[:third]))}
    restarted = {name.replace("/0.log", "/1.log"): text for name, text in _pods(log[2 * third :]).items()}
    return {**rotated, **_pods(log[third : 2 * third]), **restarted}


plain: Final = _lines("{pod}.log", lambda e: e.text)
_pods: Final = _lines("pods/shop_{pod}_7f3a/app/0.log", lambda e: f"{e.nano} stdout F {e.text}")


def _as_bytes(files: Files) -> Iterable[tuple[str, bytes]]:
    return ((name, text.encode() if isinstance(text, str) else text) for name, text in files.items())


def _zip(log: Log) -> Files:
    with zipfile.ZipFile(data := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in _as_bytes(plain(log)):
            archive.writestr(f"logs/{name}.gz", gzip.compress(content))
    return {"logs.zip": data.getvalue()}


def _tar(log: Log) -> Files:
    with tarfile.open(fileobj=(data := io.BytesIO()), mode="w:gz") as archive:
        for name, content in _as_bytes(_pods(log)):
            member = tarfile.TarInfo(f"./{name}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return {"pods.tar.gz": data.getvalue()}


ENVELOPES: Final[dict[str, Callable[[Log], Files]]] = {
    "kubectl --prefix": _lines("all.log", lambda e: f"[pod/{e.pod}/app] {e.text}"),
    "kubectl --prefix --timestamps": _lines("all.log", lambda e: f"[pod/{e.pod}/app] {e.nano} {e.text}"),
    "kubectl --timestamps": _lines("{pod}.log", lambda e: f"{e.nano} {e.text}"),
    "kubelet": _pods,
    "kubelet, split lines": _lines("shop_{pod}_7f3a/app/0.log", _split_cri),
    "kubelet, rotated": _rotated_pods,
    "docker": _lines("{pod}.log", lambda e: {"log": f"{e.text}\n", "stream": "stdout", "time": e.nano}),
    "compose": _lines("all.log", lambda e: f"\x1b[36m{e.pod:12} |\x1b[0m {e.text}"),
    "compose --timestamps": _lines("all.log", lambda e: f"{e.pod}  | {e.nano} {e.text}"),
    "journalctl": _lines("all.log", lambda e: f"{e.moment:%b %d %H:%M:%S} node {e.pod}[812]: {e.text}"),
    "journalctl -u": _lines("{pod}.log", lambda e: f"{e.iso[:19]}+00:00 node python[812]: {e.text}"),
    "journalctl -r -o json": _lines("all.json", _journal, newest_first=True),
    "syslog, RFC 5424": _lines("syslog", lambda e: f'<14>1 {e.iso} {e.pod} app 812 - [a b="c\\]"] {e.text}'),
    "cloudwatch": _document(cloudwatch),
    "cloudwatch, fluent bit": _document(lambda log: cloudwatch([_fluent_bit(line) for line in log]), None),
    "aws logs tail": _lines("all.log", lambda e: f"{e.iso[:-1]}000+00:00 ecs/app/{e.pod} {e.text}"),
    "cloudwatch csv": _table(lambda e: {"timestamp": e.millis, "message": e.text, "logStreamName": e.pod}),
    "insights": _document(insights),
    "insights csv": _table(_insights_row),
    "loki": _document(loki, None),
    "logcli": _lines("all.log", lambda e: f'{e.iso[:19]}Z {{pod="{e.pod}"}}   {e.text}', newest_first=True),
    "logcli -o jsonl": _lines(
        "all.jsonl", lambda e: {"labels": {"pod": e.pod}, "line": e.text, "timestamp": e.nano}, newest_first=True
    ),
    "grafana csv": _table(_grafana_row),
    "grafana csv, body": _table(_grafana_body_row),
    "grafana json": _document(lambda log: [_grafana_entry(line) for line in reversed(log)], None),
    "elasticsearch": _document(elasticsearch),
    "elasticsearch hits": _lines("dump.ndjson", _hit),
    "kibana csv": _table(_kibana_row),
    "kibana csv, hosts": _table(_filebeat_row),
    "datadog": _document(datadog, None),
    "datadog csv": _table(_datadog_row),
    "google cloud": _document(google),
    "gcloud logging read": _document(lambda log: [_log_entry(line) for line in reversed(log)]),
    "google cloud, one line": _document(lambda log: [_log_entry(line) for line in reversed(log)], None),
    "google cloud csv": _table(_google_row),
    "zip": _zip,
    "tar": _tar,
}
"""Each takes the lines of all pods from the oldest on, and gives the content of files by their names."""
