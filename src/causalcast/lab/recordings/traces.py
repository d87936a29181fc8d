"""Reads the trace of a group as a workload.

Each broadcast answers what its process had delivered since its previous one, and that previous one. So a replay keeps
the recorded causal order on any network. The incarnations of a member, such as `paris+1f0c9a3e`, are one sender.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.errors import AuditError
from causalcast.audit.events import BROADCAST, DELIVER, SUBSCRIBE
from causalcast.audit.reading import reader
from causalcast.audit.reading.sources import find_inputs
from causalcast.lab.model.recording import Recording
from causalcast.lab.recordings.builder import RecordingBuilder
from causalcast.model.roster import member_name
from causalcast.simulation import InvalidModelError

_NAMES: Final = ("process", "origin", "topic")
_NUMBERS: Final = ("seq", "event", "counter", "time_ns", "payload_bytes")
_ROWS_AT_ONCE: Final = 50_000


def read_trace(path: Path) -> Recording:
    """Read a trace's file or directory, as the audit does. Raises `InvalidModelError`."""
    builder = RecordingBuilder(path)
    readers: dict[str, set[str]] = {}
    causes: dict[tuple[str, str], int] = {}
    """By origin and topic, the last message that the process has delivered or sent since its previous broadcast."""
    current = None
    for process, origin, given_topic, seq, event, counter, time_ns, size in _rows(path):
        if process != current:
            current = process
            causes = {}
            topics = readers.setdefault(member_name(process), set())
        topic = given_topic or ""
        if event == BROADCAST:
            where = f"{path}, row {seq} of {process}"
            if time_ns is None or size is None:
                raise InvalidModelError(f"{where}: a broadcast needs time_ns and payload_bytes to be replayed")
            after = [_name(*stream, last) for stream, last in causes.items()]
            builder.add(where, _name(origin, topic, counter), time_ns, member_name(process), size, topic, after)
            causes = {}
        else:
            topics.add(topic)
        if event != SUBSCRIBE:
            causes[origin, topic] = counter
    return builder.build("give the traces of all members, from the start of the group", readers)


def _name(origin: str, topic: str, counter: int) -> str:
    return f"{origin}:{counter} in {topic}" if topic else f"{origin}:{counter}"


def _rows(path: Path) -> Iterator[tuple[Any, ...]]:
    """Yield the broadcasts, deliveries and subscriptions of one process after the other, in their order."""
    parts = []
    try:
        inputs = find_inputs([path])
        for unread in (each for each in inputs.unread if each.suspect):
            raise InvalidModelError(unread.detail)
        for batch in reader.read(span for file in inputs.files for span in reader.split_file(file)):
            for _, reason, text in (bad for facts in batch.facts for bad in facts.sample):
                raise InvalidModelError(f"{path} has a row that cannot be read ({reason}): remove {text[:80]!r}")
            table = batch.table.filter(pc.field("event").isin([BROADCAST, DELIVER, SUBSCRIBE]))
            names = {name: table[name].cast(pa.string()) for name in _NAMES}
            parts.append(pa.table(names | {name: table[name] for name in _NUMBERS}))
    except AuditError as error:
        raise InvalidModelError(str(error)) from None
    ordered = pa.concat_tables(parts).sort_by([("process", "ascending"), ("seq", "ascending")]) if parts else None
    for rows in () if ordered is None else ordered.to_batches(_ROWS_AT_ONCE):
        yield from zip(*rows.to_pydict().values(), strict=True)
