"""Executions with carried clocks, and what they break."""

from collections import Counter
from collections.abc import Iterable
from typing import Any

import pyarrow as pa
from hypothesis import strategies as st

from causalcast.audit.broadcasts.carried import stages
from causalcast.trace.importers import ClockedEvent

_EVENTS = pa.schema(
    [
        ("process", pa.string()),
        ("file", pa.string()),
        ("line", pa.int64()),
        ("clock", pa.map_(pa.string(), pa.int64())),
        ("sends", pa.string()),
        ("receives", pa.list_(pa.string())),
        ("gaps", pa.bool_()),
        ("exact", pa.bool_()),
        ("execution", pa.string()),
    ]
)


def breaches(events: Iterable[Any]) -> Counter[str]:
    """The stages without Spark: what they count."""
    fields = [
        {name: getattr(event, name) for name in _EVENTS.names} | {"clock": list((event.clock or {}).items())}
        for event in events
        if isinstance(event, ClockedEvent)
    ]
    logs = list(stages.check_logs(iter(pa.Table.from_pylist(fields, schema=_EVENTS).to_batches())))
    rows = pa.Table.from_batches(logs, schema=stages.ROWS)

    def only(*kinds: str) -> Any:
        chosen = [kind in kinds for kind in rows.column("row").to_pylist()]
        return iter(rows.filter(pa.array(chosen, pa.bool_())).to_batches())

    found = [*logs, *stages.answer(only("log", "ask")), *stages.pair(only("send", "receive"))]
    counts: Counter[str] = Counter()
    for row in pa.Table.from_batches(found, schema=stages.ROWS).to_pylist():
        if row["row"] == "count" and row["kind"] not in (stages.MISSING, stages.REPEATED):
            counts[row["kind"]] += row["number"]
    return counts


@st.composite
def executions(draw: st.DrawFn) -> list[ClockedEvent]:
    """A few processes that send, receive and work, with the clocks that this gives them."""
    names = ["p", "q", "r"]
    clocks: dict[str, dict[str, int]] = {name: {} for name in names}
    flying: list[tuple[str, dict[str, int]]] = []
    events: list[ClockedEvent] = []
    for step in range(draw(st.integers(1, 14))):
        name = draw(st.sampled_from(names))
        clock = clocks[name]
        sends, receives = None, ()
        kind = draw(st.sampled_from(["send", "receive", "work"]))
        if kind == "receive" and flying:
            message, carried = flying.pop(draw(st.integers(0, len(flying) - 1)))
            receives = (message,)
            for other, count in carried.items():
                clock[other] = max(clock.get(other, 0), count)
        clock[name] = clock.get(name, 0) + 1
        if kind == "send":
            sends = f"m{step}"
            flying.append((sends, dict(clock)))
        events.append(ClockedEvent(name, "log", step + 1, dict(clock), sends, receives, exact=True))
    return events
