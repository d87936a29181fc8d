"""The JSON objects and CSV rows in which collectors keep one line each.

| Source | The line | The process | The time |
|---|---|---|---|
| Docker's `json-file`, Fluent Bit | `log` | `kubernetes.pod_name`, `container_name` | `time` |
| `journalctl -o json` | `MESSAGE` | `CONTAINER_NAME`, or `_HOSTNAME` and `_SYSTEMD_UNIT` | `__REALTIME_TIMESTAMP` |
| CloudWatch, Logs Insights | `message`, `@message` | `logStreamName`, `@logStream` | `timestamp`, `@timestamp` |
| Loki: `logcli -o jsonl`, Grafana | `line` | a label such as `pod` | `timestamp` |
| Elasticsearch: a hit, or a shipper's document | `message`, `log` | `kubernetes.pod.name` and others | `@timestamp` |
| Datadog | `attributes.message` | a tag such as `pod_name` | `attributes.timestamp` |
| Google Cloud | `textPayload`, `jsonPayload` | `resource.labels.pod_name` and others | `timestamp` |

The CSV files of these systems have whichever columns their user chose. So any table is an export if it has a column
for the line and one for the time.

Sources: Moby's `jsonfilelog.go` and `journald.go`; systemd's "Journal JSON Format" and journalctl(1); Loki's
`pkg/logcli/output/jsonl.go`; Grafana's `features/logs/utils.ts` and `pkg/tsdb/loki/frame.go`; Kibana's
`generate_csv.ts` and `escape_value.ts`; Datadog's page "Log Archives"; and the SDKs that `responses` names.

Three consoles' CSV titles rest on no text of their makers. Those of CloudWatch, and Fluent Bit's record, are from
published exports. Those of Datadog are from other programs that read its exports. Those of Google Cloud are assumed to
be the paths of a `LogEntry`.
"""

import contextlib
import json
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from causalcast.audit.mapping.envelopes.entry import PID, CollectedEntry, first_text
from causalcast.support.decoding import escaped

_Record = Mapping[str, Any]

_DOCKER_PART: Final = 16_000
"""Characters from which on a line of Docker without a line end is a part. Docker splits at 16 KiB."""
_POD_LABELS: Final = ("pod", "pod_name", "k8s_pod_name", "kubernetes_pod_name", "service_instance_id")
_CONTAINER_LABELS: Final = ("container_name", "container", "container_id", "instance_id", "task_id")
_HOST_LABELS: Final = ("instance", "host", "hostname")
_PLACE_LABELS: Final = (*_HOST_LABELS, "unit", "service_name", "service", "app", "job", "filename")
_PROCESS_PATHS: Final = (
    *("kubernetes.pod.name", "kubernetes.pod_name", "resource.labels.pod_name", "k8s.pod.name", "pod_name"),
    "resource.labels.pod_id",
    *("container.name", "container_name", "container.id", "labels.instanceId", "resource.labels.instance_id"),
    *("logStreamName", "@logStream", "logStream"),
)
_OF_SHIPPERS: Final = frozenset(
    {
        *("kubernetes", "docker", "container", "container_id", "container_name", "agent", "ecs", "input", "cloud"),
        *("log", "stream", "logtag", "_p", "data_stream", "elastic_agent", "@version", "@timestamp", "message"),
        *("_id", "_index", "_score", "_type", "_ignored", "@ptr", "@log", "@logStream", "@message", "logStreamName"),
        *("resource", "labels", "logName", "insertId", "receiveTimestamp", "ingestionTime", "eventId", "tsNs"),
    }
)
"""The first parts of the paths that shippers add to an application's fields."""
_OF_DATADOG: Final = ("service", "host", "tags")
_LINE_TITLES: Final = ("message", "@message", "line", "content", "textpayload", "log")
_TIME_TITLES: Final = ("tsns", "@timestamp", "timestamp", "date", "time")
_OF_GRAFANA: Final = ({"tsNs"}, {"Date", "timestamp", "body", "id"})
"""The titles of Grafana's two forms of table. Its other columns are labels, and no fields of the application."""
_PAYLOAD: Final = "jsonPayload."


def process_in_labels(labels: _Record) -> str | None:
    """Return the process that the labels of Loki or the tags of Datadog name."""
    if pod := first_text(labels, *_POD_LABELS):
        return pod
    container = first_text(labels, *_CONTAINER_LABELS)
    if container:
        return "/".join(filter(None, (first_text(labels, *_HOST_LABELS), container)))
    return "/".join(dict.fromkeys(filter(None, (first_text(labels, name) for name in _PLACE_LABELS)))) or None


def _docker(record: _Record) -> CollectedEntry | None:
    line = record["log"]
    is_shipped = "kubernetes" in record or "container_name" in record
    if not isinstance(line, str) or not (is_shipped or record.get("stream") in ("stdout", "stderr")):
        return None
    if is_shipped:
        return _document(record)
    outer = {key: value for key, value in record.items() if key != "stream"}  # a mapping's `stream` is that of Redis
    is_partial = not line.endswith("\n") and len(line.encode(errors="replace")) >= _DOCKER_PART
    process = first_text(record, "attrs.tag")
    return CollectedEntry(line, process, record.get("time"), outer, stream=record["stream"], is_partial=is_partial)


def _journal(record: _Record) -> CollectedEntry:
    line = record.get("MESSAGE")
    if isinstance(line, list):  # the bytes of a line with colour codes or other control characters
        with contextlib.suppress(TypeError, ValueError):
            line = escaped(bytes(line))
    host = first_text(record, "_HOSTNAME")
    unit = first_text(record, "_SYSTEMD_USER_UNIT", "_SYSTEMD_UNIT")
    process = first_text(record, "CONTAINER_NAME") or (unit and "/".join(filter(None, (host, unit))))
    return CollectedEntry(
        line if isinstance(line, str) else "",
        process,
        record["__REALTIME_TIMESTAMP"],
        {**record, PID: record.get("_PID")},
        tag="/".join(filter(None, (host, first_text(record, "SYSLOG_IDENTIFIER", "_COMM")))),
        stream=str(record.get("PRIORITY")),  # Docker tells its two outputs apart by this
        is_partial=record.get("CONTAINER_PARTIAL_MESSAGE") == "true",
        is_withheld="MESSAGE" in record and line is None,
    )


def _cloudwatch(record: _Record) -> CollectedEntry | None:
    line = record.get("message", record.get("@message"))
    if isinstance(line, Mapping):  # the console's export has parsed it
        line = json.dumps(line)
    if not isinstance(line, str):
        return None
    time = record.get("timestamp", record.get("@timestamp"))
    return CollectedEntry(line, first_text(record, *_PROCESS_PATHS), time, record, is_exported=True)


def _loki(record: _Record) -> CollectedEntry | None:
    labels = record.get("labels", record.get("fields", {}))
    has_only_its_keys = record.keys() <= {"line", "timestamp", "labels", "fields", "date"}
    if not (has_only_its_keys and "timestamp" in record and isinstance(record["line"], str)):
        return None
    labels = labels if isinstance(labels, Mapping) else {}
    return CollectedEntry(record["line"], process_in_labels(labels), record["timestamp"], record, is_exported=True)


def _hit(record: _Record) -> CollectedEntry | None:
    source = record.get("_source")
    if source is None and isinstance(fields := record.get("fields"), Mapping):  # each value is an array there
        source = {key: value[0] for key, value in fields.items() if isinstance(value, list) and value}
    if not isinstance(source, Mapping):
        return None
    entry = _document(source)
    entry.outer = {**entry.outer, **record}
    return entry


def _shipped(record: _Record) -> CollectedEntry | None:
    """Read a document of Filebeat or its like, without a hit around it."""
    is_of_a_shipper = isinstance(record.get("agent") or record.get("kubernetes"), Mapping)
    return _document(record) if is_of_a_shipper and "@timestamp" in record and "message" in record else None


def _document(source: _Record) -> CollectedEntry:
    line = first_text(source, "message", "log") or ""
    own = {key: value for key, value in source.items() if key.partition(".")[0] not in _OF_SHIPPERS}
    if isinstance(own.get("host"), Mapping):
        del own["host"]
    time = source.get("@timestamp") or source.get("time") or source.get("date")
    outer = {key: value for key, value in source.items() if key != "stream" or value not in ("stdout", "stderr")}
    entry = _parsed_entry(line, own, first_text(source, *_PROCESS_PATHS), time, outer)
    entry.tag = _shipped_file(source)
    return entry


def _shipped_file(source: _Record) -> str | None:
    """Return the host and the file from which Filebeat has read a line."""
    return "/".join(filter(None, (first_text(source, "host.name"), first_text(source, "log.file.path")))) or None


def _datadog(record: _Record) -> CollectedEntry | None:
    """Read a log of the API's version 2 or 1, or a line of an archive."""
    log = record.get("content") if "id" in record else None
    if record.get("type") == "log":
        log = record.get("attributes")
    elif "_id" in record and "date" in record:
        log = record
    if not isinstance(log, Mapping) or not ("timestamp" in log or "date" in log) or log.keys().isdisjoint(_OF_DATADOG):
        return None
    tags = log.get("tags")
    labels = dict(str(tag).partition(":")[::2] for tag in tags) if isinstance(tags, list) else {}
    own = log.get("attributes")
    outer = {key: value for key, value in record.items() if key not in ("id", "type")}
    return _parsed_entry(
        first_text(log, "message") or "",
        own if isinstance(own, Mapping) else {},
        process_in_labels({**labels, "host": log.get("host"), "service": log.get("service")}),
        log.get("timestamp") or log.get("date"),
        {**log, **outer},
    )


def _google(record: _Record) -> CollectedEntry:
    own = record.get("jsonPayload")
    own = own if isinstance(own, Mapping) else {}
    line = first_text(record, "textPayload", "jsonPayload.message") or ""
    return _parsed_entry(line, own, first_text(record, *_PROCESS_PATHS), record.get("timestamp"), record)


def _parsed_entry(line: str, own: _Record, process: str | None, time: Any, outer: _Record) -> CollectedEntry:
    """Return an exported entry. A collector that parses a line calls its sentence `message`, whatever it was called."""
    if own and line and not line.startswith("{"):
        own = {"message": line, **own}
        outer = {"msg": line, **outer}
    return CollectedEntry(line, process, time, outer, own, is_exported=True)


_READERS: Final[dict[str, Callable[[_Record], CollectedEntry | None]]] = {
    "__REALTIME_TIMESTAMP": _journal,
    **dict.fromkeys(("textPayload", "jsonPayload"), _google),
    **dict.fromkeys(("_source", "_index"), _hit),
    **dict.fromkeys(("logStreamName", "ingestionTime", "@message"), _cloudwatch),
    "log": _docker,
    "line": _loki,
    **dict.fromkeys(("attributes", "content"), _datadog),
    **dict.fromkeys(("agent", "kubernetes"), _shipped),
}
ENTRY_KEYS: Final = frozenset(_READERS)
"""A record without any of these keys is no envelope."""


def entry_in(record: _Record) -> CollectedEntry | None:
    """Return the entry that a JSON object is, or `None` if the object is an application's own."""
    if ENTRY_KEYS.isdisjoint(record):
        return None
    return next(filter(None, (read(record) for key, read in _READERS.items() if key in record)), None)


class ExportColumns:
    """The columns of a CSV export that have the line, the time and the process."""

    def __init__(self, titles: Iterable[str]) -> None:
        self._titles = {_unescaped(title).casefold(): _unescaped(title) for title in titles}
        self._is_of_grafana = any(some.issubset(self._titles.values()) for some in _OF_GRAFANA)
        # Grafana's other times are formatted for display, and may have whole seconds only.
        self._time = next(iter(self._among(("tsns", "date") if self._is_of_grafana else _TIME_TITLES)), None)
        self._lines = self._among(("line", "body") if self._is_of_grafana else _LINE_TITLES)
        by_letters = {folded_title(title): title for title in self._titles.values()}
        self._processes = [by_letters[path] for path in map(folded_title, _PROCESS_PATHS) if path in by_letters]

    @property
    def is_export(self) -> bool:
        """Whether the table has an application's lines, and their times."""
        has_payload = any(title.startswith(_PAYLOAD) for title in self._titles.values())
        return self._time is not None and (bool(self._lines) or has_payload)

    @property
    def names_a_collector(self) -> bool:
        """Whether a title is one that only a collector would write."""
        is_of_datadog = {"Date", "Host"}.issubset(self._titles.values())
        if self._is_of_grafana or is_of_datadog:
            return True
        return any(title.partition(".")[0] in _OF_SHIPPERS - {"message", "stream"} for title in self._titles.values())

    def entry_in(self, cells: _Record) -> CollectedEntry:
        """Return the entry in a row."""
        row = {_unescaped(title): _unquoted(cell) for title, cell in cells.items() if cell != "-"}
        labels = {title.casefold().replace(" ", "_"): cell for title, cell in row.items()}
        with contextlib.suppress(ValueError, TypeError, RecursionError):
            labels |= json.loads(row.get("labels", ""))
        line_title = next((title for title in self._lines if title in row), "")
        own = {
            title.removeprefix(_PAYLOAD).removeprefix("@"): cell
            for title, cell in row.items()
            if not (self._is_of_grafana or title in (line_title, self._time) or title.partition(".")[0] in _OF_SHIPPERS)
        }
        line = row.get(line_title) or own.get("message", "")
        outer = {title: cell for title, cell in row.items() if title != "id" or title in own}
        process = first_text(row, *self._processes) or process_in_labels(labels)
        entry = _parsed_entry(line, own, process, row.get(self._time or ""), outer)
        entry.tag = _shipped_file(row)
        return entry

    def _among(self, wanted: Iterable[str]) -> list[str]:
        return [self._titles[title] for title in wanted if title in self._titles]


def folded_title(title: str) -> str:
    """Return a column's title without what spreadsheets and people change: its letter case and its separators."""
    return re.sub(r"[\W_]", "", title).casefold()


def _unescaped(title: str) -> str:
    """Return a title without the apostrophe by which Kibana keeps a spreadsheet from taking `@` for a formula."""
    return title.removeprefix("'")


def _unquoted(cell: str) -> str:
    """Return a cell without the second pair of quotes that Datadog may put around names."""
    return cell[1:-1] if cell.count('"') == 2 and cell[0] == cell[-1] == '"' else cell
