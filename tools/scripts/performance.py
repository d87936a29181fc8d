"""What follows from the benchmarks' results: the tables of docs/reference/performance.md, and the README's figures."""

import json
from collections.abc import Collection, Iterator
from itertools import compress
from typing import Any

from marked import DOCS, table
from performance_rows import (
    COMPONENTS,
    DEMONSTRATION,
    FIVE_PROTOCOLS,
    INTERFACES,
    LATENCY_FIGURES,
    LATENCY_LOADS,
    LATENCY_SYSTEMS,
    MEASURED_WITH_LATENCY,
    README_REQUESTS,
    SIZES,
    Row,
    Source,
)

PAGE = "reference/performance.md"
RESULTS = DOCS.parent / "tools" / "benchmarks" / "results"


def beside_peers() -> str:
    """The README's table of the bus beside its peers, and its sentence on the worst case of the bus."""
    rows = [
        [label, *(_figure(_value("latency", f"{load}: {each}", "cpu_us")) for each in ("bus", "zenoh", "nats"))]
        for load, label in LATENCY_LOADS.items()
    ]
    for label, case in README_REQUESTS.items():
        bus, nats = (_figure(_value("requests", f"{case}: {each}", "cpu_us")) for each in ("Bus", "nats-py"))
        rows.append([label, bus, "not measured", nats])
    return f"{table(('Load', '`Bus`', 'Zenoh', 'NATS'), rows)}\n{_one_subscriber()}"


def sections() -> Iterator[tuple[str, str, str]]:
    """The page, the source named in the mark, and the text of each part."""
    yield "reference/cli.md", "demo.json", _whole("demo", "System", DEMONSTRATION)
    yield PAGE, "breadth.json", f"{_whole('breadth', 'Load', INTERFACES, MEASURED_WITH_LATENCY)}\n{_one_subscriber()}"
    yield PAGE, "latency.json", _latencies()
    yield PAGE, "latency_sizes.json", _sizes()
    for name, sources in COMPONENTS.items():
        yield PAGE, f"the results of {name}", _component(sources)


def _latencies() -> str:
    rows = (
        [label, name, *(_figure(_value("latency", f"{load}: {system}", column)) for column in LATENCY_FIGURES)]
        for load, label in LATENCY_LOADS.items()
        for system, name in LATENCY_SYSTEMS.items()
    )
    return table(["Load", "System", *LATENCY_FIGURES.values()], rows)


def _sizes() -> str:
    systems = {title: f"bus:{stack}" for title, stack in FIVE_PROTOCOLS.items()} | {"Zenoh": "zenoh"}
    rows = (
        [size, *(_figure(_value("latency_sizes", f"{size}: {system}", "cpu_us")) for system in systems.values())]
        for size in SIZES
    )
    return table(["Payload", *systems], rows)


def _one_subscriber() -> str:
    few, routed = (_rounded(_value("breadth_few", "one reader", each)) for each in ("bus", "bus:locamu(routed=true)"))
    return (
        f"With forty processes and one subscriber per message, a bus takes {few} times the CPU time of NATS on TCB, "
        f"and {routed} times on routed LoCaMu.\n"
    )


def _whole(result: str, heading: str, columns: dict[str, str], omitted: Collection[str] = ()) -> str:
    cases = (case for case in _cases(result) if case["case"] not in omitted)
    rows = ([case["case"], *(_figure(case[each]) for each in columns)] for case in cases)
    return table([heading, *columns.values()], rows)


def _component(sources: list[Source]) -> str:
    headings = ("Case", "causalcast", "Peer", "Ratio", "Benchmark")
    rows = [[*_cells(source.result, row), f"`{source.module}`"] for source in sources for row in source.rows]
    used = [any(column) for column in zip(*rows, strict=True)]
    return table([*compress(headings, used)], ([*compress(row, used)] for row in rows))


def _cells(result: str, row: Row) -> list[str]:
    """A ratio is computed from the two figures beside it. The median of the rounds' ratios could contradict them."""
    own = _value(result, row.case, row.column)
    if not row.peer:
        return [row.label, _figure(own), "", ""]
    other = _value(result, row.peer_case or row.case, row.peer_column or row.column)
    return [row.label, _figure(own), f"{row.peer}: {_figure(other)}", _rounded(own / other) if other else ""]


def _cases(result: str) -> list[dict[str, Any]]:
    return list(json.loads((RESULTS / f"{result}.json").read_text(encoding="utf-8"))["cases"])


def _value(result: str, name: str, column: str) -> float:
    for case in _cases(result):
        if case["case"] == name and column in case:
            return float(case[column])
    raise SystemExit(f"{result}.json has no {column} in the case {name!r}: see tools/scripts/performance_rows.py")


def _rounded(value: float) -> str:
    """Two significant digits below 100."""
    return _figure(value if value >= 100 else float(f"{value:.2g}"))


def _figure(value: float | str) -> str:
    if isinstance(value, str):
        return value
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
