"""Files for the reader."""

from __future__ import annotations

import io
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit.reading import reader
from causalcast.audit.reading.quarantine import bad_rows
from causalcast.audit.reading.sources import find_inputs
from tests.audit.logs import log

if TYPE_CHECKING:
    from pathlib import Path
if TYPE_CHECKING:
    from pathlib import Path


def read(path: Path) -> tuple[int, list[tuple[int | None, str]]]:
    """Return the number of usable rows, and line and reason of the others."""
    spans = [span for file in find_inputs([path]).files for span in reader.split_file(file)]
    facts = [each for batch in reader.read(spans) for each in batch.facts]
    bad = bad_rows((str(path), each) for each in facts)
    return sum(each.rows for each in facts), [(row.line, row.reason) for row in bad.rows]


def parquet(rows: list[dict[str, Any]], **options: Any) -> bytes:
    out = io.BytesIO()
    pq.write_table(pa.Table.from_struct_array(pa.array(rows)), out, **options)
    return out.getvalue()


THIRD = log("c", "deliver b:1", "deliver a:1", "deliver a:2")


def commit(table: Path, version: int, *actions: dict) -> Path:
    path = table / "_delta_log" / f"{version:020}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(action) + "\n" for action in actions))
    return path
