"""The prefixes of text lines, and the folders in which a kubelet keeps such lines.

| Source | Line |
|---|---|
| `kubectl logs --prefix` | `[pod/POD/CONTAINER] LINE` |
| `docker compose logs` | `CONTAINER  | LINE` |
| either with `--timestamps`, `docker logs -t` | a time of RFC 3339 before `LINE` |
| the Container Runtime Interface (CRI) | `TIME stdout F LINE`, with `P` for each part but the last of a split line |
| syslog (RFC 3164), `journalctl` | `Mar  2 09:00:00 HOST PROGRAM[PID]: LINE`, also with a time of ISO 8601 |
| `journalctl -o short-full`, `short-unix`, `short-monotonic`, `--no-hostname` | another time, or no host |
| syslog (RFC 5424) | `<14>1 TIME HOST PROGRAM PID MSGID [DATA] LINE` |
| `aws logs tail` | `TIME STREAM LINE`, where the stream's name has slashes, as those of ECS and Lambda do |
| `logcli query` | `TIME {LABELS} LINE` |

An application's own prefix may look like one of these. So a level is never a name, and a bare time counts only where
an application would hardly write it: with nine decimals, or before JSON or another time.

Sources: kubectl's `pkg/cmd/logs/logs.go` and cri-client's `pkg/logs/logs.go` (0.31); the kubelet's
`BuildPodLogsDirectory` and `logSymlink`; Compose's `cmd/formatter/logs.go`; the AWS CLI's `logs/tail.py`; Loki's
`pkg/logcli/output/default.go`; the output of `journalctl` (systemd 252) and of util-linux's `logger`.
"""

import re
from datetime import UTC, datetime
from typing import Final

from causalcast.audit.mapping.envelopes.entries import process_in_labels
from causalcast.audit.mapping.envelopes.entry import PID, CollectedEntry
from causalcast.audit.mapping.times import MONTHS

_SECOND: Final = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d"
_ZONE: Final = r"(?:Z|[+-]\d\d:?\d\d)"
_TIME: Final = rf"{_SECOND}(?:\.\d++)?{_ZONE}"
_NO_LEVEL: Final = r"(?!(?i:trace|debug|info|notice|warn|warning|error|critical|fatal)\s)"
_HOST: Final = rf"{_NO_LEVEL}(?P<host>\w[\w.-]*+)"
_PROGRAM: Final = r"(?P<program>[\w./@-]++)"
_ANOTHER_START: Final = r"(?=\{\"|\[?\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d)"

_CONTAINER: Final = re.compile(rf"\[pod/(?P<pod>[^/\s]++)/[^\]\s]++\] ?|{_NO_LEVEL}(?P<name>[\w.-]++) ++\|(?: |$)")
_STAMP: Final = re.compile(rf"({_TIME})(?: |$)")
_BARE_STAMP: Final = re.compile(rf"({_SECOND}\.\d{{9}}{_ZONE})(?: |$)|({_TIME}) {_ANOTHER_START}")
_CRI: Final = re.compile(rf"({_TIME}) (stdout|stderr) ([FP])(?::\S*+)?(?: |$)")
_LOGCLI: Final = re.compile(rf'({_TIME}) \{{((?:\w++="(?:[^"\\]|\\.)*"(?:, )?)*)\}} ++')
_AWS_TAIL: Final = re.compile(rf"({_SECOND}(?:\.\d{{3}}000)?\+00:00) (\w[^\s/=]*+/[^\s=]+/[^\s=]+)(?: |$)")
_LABEL: Final = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
_SYSLOGS: Final = (
    re.compile(
        rf"(?:<\d+>)?(?P<time>(?:{'|'.join(MONTHS)}) [ \d]\d \d\d:\d\d:\d\d(?:\.\d+)?) "
        rf"(?:{_HOST} |(?=\S+\]:)){_PROGRAM}(?:\[(?P<pid>\d+)\])?:(?: |$)"
    ),
    re.compile(
        r"(?:(?:\w{3} )?(?P<time>(?<= )[\d-]{10} [\d:]{8} \S++|\d{10}\.\d{6})|\[ *\d+\.\d{6}\]) "
        rf"{_HOST} {_PROGRAM}\[(?P<pid>\d+)\]:(?: |$)"
    ),
    re.compile(rf"(?:<\d+>)?(?P<time>{_TIME}) {_HOST} {_PROGRAM}(?:\[(?P<pid>\d+)\]:(?: |$)|: {_ANOTHER_START})"),
    re.compile(
        r"(?:\d+ )?<\d+>1 (?:-|(?P<time>\S++)) (?P<host>\S++) (?P<program>\S++) (?P<pid>\S++) \S++ "
        r'(?:-|(?:\[(?:[^\]"]|"(?:[^"\\]|\\.)*")*\])+)(?: \ufeff?|$)'
    ),
)
_ANY: Final = re.compile(
    rf"{_SECOND}(?:\.\d{{9}}|[.\d]*+{_ZONE} (?:std|[{{\[\d]|{_NO_LEVEL}[^\s/]++(?:/|\s\S+:)))"
    r"|\[pod/|[\w.-]++ ++\||(?:\d+ )?<\d|\w{3} [ \d]\d[ \d]\d|\[? *+\d++\.\d{6}"
)
"""Matches every line that has a prefix, and few others. Most lines of plain logs are tested against this alone."""
MAY_HAVE_A_PREFIX: Final = "^(?:{}|[^ ]*[^ -~])".format(
    _ANY.pattern.replace(_NO_LEVEL, "").replace("++", "+").replace("*+", "*")
)
"""The same for RE2, which cannot look ahead, and whose words are ASCII."""
_BLOB: Final = re.compile(r"\[[\d.]+[BKMG] blob data\]")
"""What `journalctl` prints in place of a line with control characters."""
_POD_FOLDER: Final = re.compile(r"(?:.*/)?(?:[^/_]+_([^/_]+)_[^/_]+|([^/]+))/[^/]+/\d+\.log", re.DOTALL)
_POD_LINK: Final = re.compile(r"(?:.*/)?([^/_]+)_[^/_]+_[^/_]+-[0-9a-f]{64}\.log", re.DOTALL)


def entry_on(line: str) -> CollectedEntry | None:
    """Return the entry on a line without colour codes, or `None` if the line has no known prefix."""
    if not _ANY.match(line):
        return None
    if found := _CRI.match(line):
        return CollectedEntry(line[found.end() :], time=found[1], stream=found[2], is_partial=found[3] == "P")
    if found := _CONTAINER.match(line):
        stamp = _STAMP.match(line, found.end())
        return CollectedEntry(line[(stamp or found).end() :], found["pod"] or found["name"], stamp and stamp[1])
    if found := _LOGCLI.match(line):
        labels = dict(_LABEL.findall(found[2]))
        return CollectedEntry(line[found.end() :], process_in_labels(labels), found[1], labels, is_exported=True)
    if found := _AWS_TAIL.match(line):
        return CollectedEntry(line[found.end() :], found[2], found[1])
    for syslog in _SYSLOGS:
        if found := syslog.match(line):
            return CollectedEntry(
                line[found.end() :],
                time=found["time"] and _with_year(found["time"]),
                outer={PID: found["pid"]},
                tag="/".join(filter(None, found.group("host", "program"))),
                is_withheld=_BLOB.match(line, found.end()) is not None,
            )
    if found := _BARE_STAMP.match(line):
        return CollectedEntry(line[found.end() :], time=found[1] or found[2])
    return None


def pod_in(path: str) -> str | None:
    """Return the pod that a kubelet's path names: `NAMESPACE_POD_UID/CONTAINER/0.log`, or the link to such a file."""
    found = _POD_FOLDER.fullmatch(path) or _POD_LINK.fullmatch(path)
    return next(filter(None, found.groups())) if found else None


def _with_year(time: str) -> str:
    """Return a time of syslog in ISO 8601. RFC 3164 has no year, so a date is taken to be of the past year."""
    if time[:3] not in MONTHS:
        return time
    month = MONTHS.index(time[:3]) + 1
    day = int(time[4:6])
    today = datetime.now(UTC)
    days_ahead = (month * 31 + day) - (today.month * 31 + today.day)
    year = today.year - (days_ahead > 4)  # zones differ by a day, and a month may be three days short of 31
    if (month, day, today.month, today.day) == (1, 1, 12, 31):
        year += 1
    return f"{year}-{month:02d}-{day:02d}T{time[7:]}"
