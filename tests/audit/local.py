"""The audit on the local engine, which most tests use."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from causalcast.audit import pipeline
from causalcast.audit.broadcasts import stages
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.logs.bundles import bundle
from causalcast.audit.reading.reader import from_rows

run_audit = partial(pipeline.run_audit, engine="local")


def table(rows: Iterable[dict[str, Any]]) -> pa.Table:
    """Return rows, all of which must be usable, as the reader hands them on."""
    batch = from_rows(rows, "rows")
    assert not batch.facts[0].sample
    return batch.table


def judge(rows: Iterable[dict[str, Any]], crashed: Sequence[str] = ()) -> list[ViolationCase]:
    """Return the findings on rows."""
    judged = stages.judge(bundle(table(rows)), crashed=crashed)
    return judged.collect(judged.known.findings).sample()
