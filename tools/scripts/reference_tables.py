"""Write the manual's tables and the README's figures from code and kept results; `--check` only tests them."""

import ast
import inspect
import json
import re
import sys
from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, get_args

import api_reference
import experiment_reference
import option_reference
import performance
from causalcast.cli.research.lab import RESULTS
from causalcast.cli.research.stacks import SYSTEMS, StackRow, stack_rows
from causalcast.lab.experiment import SUITE, current_names, load
from causalcast.lab.metrics import PROBES
from causalcast.lab.model.references import MEASUREMENT
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import summary
from causalcast.lab.verdicts.claims import claims
from causalcast.lab.verdicts.compare import OUTCOMES, PaperComparison, compare
from causalcast.lab.verdicts.figures import count, figures
from causalcast.lab.works import WORKS
from causalcast.protocols import PROPERTIES
from causalcast.protocols.capabilities import CAPABILITIES
from causalcast.runtime import limits
from causalcast.simulation import AnyWorkload, Fault
from marked import keep_current, table

USERS_LIMITS = (
    "FRAME_LIMIT",
    "RESEND_FRAMES",
    "RESEND_BYTES",
    "UNSTABLE_MESSAGES",
    "QUEUED_EVENTS",
    "SUBSCRIPTION_MESSAGES",
    "SUBSCRIPTION_BYTES",
    "UNDONE_EVENTS",
    "BACKLOG_BYTES",
    "LONG_MESSAGE_BYTES",
    "ROW_BYTES",
    "HEARTBEAT_S",
    "SILENCE_S",
    "GRACE_S",
    "HANDSHAKE_S",
    "JOIN_S",
    "LINGER_S",
    "SESSIONS",
)
"""The limits of the runtime that a user can meet as a wait or an error. The others only tune the runtime."""
FIVE_SYSTEMS = {system.title: system.stack for system in SYSTEMS}
"""The stack to deploy for each of the five systems."""
BENCHMARK_COLUMNS: dict[str, tuple[str, int | str]] = {
    "Latency, 25 members (ms)": ("members-latency", 25),
    "Latency, 1,000 members (ms)": ("members-latency", 1000),
    "Bytes per delivery, 1,000 members": ("members-bytes", 1000),
    "Latency, 100 kB (ms)": ("payload-latency", 100_000),
    "Latency, cities at random (ms)": ("cities-latency", "random"),
    "Memory after an hour (kB)": ("long-memory", 64),
}
"""For each column of the manual's table, the figure of the suite and the point on its horizontal axis."""


def properties() -> str:
    """Each property with its name, its code and its meaning."""
    rows = ((name, code, meaning) for code, text in PROPERTIES.items() for name, meaning in [text.split(": ", 1)])
    return table(("Property", "Code", "Meaning"), rows)


def promises(row: StackRow) -> str:
    """The names of what a stack promises beyond integrity and agreement, which the page says of all."""
    assert "P1" in row.promises, row.name
    names = ", ".join(PROPERTIES[code].partition(":")[0] for code in row.promises if code not in {"P1", "P2"})
    if "P2" not in row.promises:
        return f"{names}; no agreement"
    return names if row.survives_crashes else f"{names}; agreement only without crashes"


def stacks(*, deployable: bool) -> str:
    """The stacks for services, or all others."""
    rows = [row for row in stack_rows() if (row.sockets != "experiment") == deployable]
    return table(
        ("Name", "What it is", "Also guarantees", "On sockets" if deployable else "Members"),
        (
            (f"`{row.name}`", row.summary, promises(row), row.sockets if deployable else row.members)
            for row in sorted(rows, key=lambda row: row.sockets != "service")
        ),
    )


def capabilities() -> str:
    """Each capability, and the deployable stacks that have it."""
    rows = [row for row in stack_rows() if row.sockets != "experiment"]

    def having(name: str) -> str:
        has = [f"`{row.name}`" for row in rows if name in row.capabilities]
        lacks = [f"`{row.name}`" for row in rows if name not in row.capabilities]
        if not lacks:
            return "all"
        return ", ".join(has) if len(has) <= len(lacks) else f"all but {', '.join(lacks)}"

    return table(("Capability", "Protocols"), ((meaning, having(name)) for name, meaning in CAPABILITIES.items()))


def five_systems() -> str:
    """Each capability, with a column for each of the five systems."""
    held = {row.name: row.capabilities for row in stack_rows()}
    rows = (
        (meaning, *("yes" if name in held[stack] else "" for stack in FIVE_SYSTEMS.values()))
        for name, meaning in CAPABILITIES.items()
    )
    return table(("Capability", *FIVE_SYSTEMS), rows)


def works() -> str:
    """The bibliography."""
    rows = []
    for work in WORKS:
        parts = (*work.authors, f"*{work.title}*", work.venue, str(work.year), work.identifier)
        rows.append((work.cited_as, work.systems, ", ".join(filter(None, parts)), f"`{work.key}`, `{work.number}`"))
    return table(("Cited as", "Systems", "Work", "Key, number"), rows)


def bounds() -> str:
    """Each limit that a user can meet, with its value and its docstring."""
    rows = {}
    for pair in pairwise(ast.parse(inspect.getsource(limits)).body):
        match pair:
            case ast.AnnAssign(target=ast.Name(name)), ast.Expr(ast.Constant(meaning)):
                value = getattr(limits, name)
                rows[name] = (f"`{name}`", f"{value:,}" if value % 2**20 else f"{value // 2**20:,} MiB", meaning)
    return table(("Name", "Value", "Meaning"), (rows[name] for name in USERS_LIMITS))


def fields(path: str, heading: str) -> str:
    """Each field of a struct below `causalcast`, with its type, its default and its docstring."""
    struct = api_reference.public(path)
    rows = []
    for field in api_reference.members(struct, set()):
        if isinstance(field.node, ast.AnnAssign):
            kind = ast.unparse(field.node.annotation).removesuffix(" | None")
            kind = re.sub(r"tuple\[(.*), \.\.\.\]", r"list[\1]", kind).replace(" | ", "` or `")
            default = ast.literal_eval(field.node.value) if field.node.value else None
            shown_default = "" if default is None else f"`{json.dumps(default)}`"
            rows.append((f"`{field.name}`", f"`{kind}`", shown_default, field.docstring))
    if any(row[2] for row in rows):
        return table((heading, "Type", "Default", "Meaning"), rows)
    return table((heading, "Type", "Meaning"), ((name, kind, meaning) for name, kind, _, meaning in rows))


def variants(union: Any, heading: str) -> str:
    """Each struct of a tagged union, with its tag, its fields and the first paragraph of its docstring."""
    rows = []
    for struct in get_args(union):
        names = ", ".join(f"`{name}`" for name in struct.__struct_fields__)
        rows.append((f"`{struct.__struct_config__.tag}`", names, inspect.cleandoc(struct.__doc__).partition("\n\n")[0]))
    return table((f"`{heading}`", "Fields", "Meaning"), rows)


def probes() -> str:
    """Each probe with its options and metrics. Metrics that an earlier probe has too are only named."""
    rows = []
    listed: set[tuple[str, str]] = set()
    for name, probe in PROBES.items():
        cells = [(f"`{metric.name}`", metric.what) for metric in probe.metrics]
        if repeated := [metric for metric, what in cells if (metric, what) in listed]:
            cells = [(", ".join(repeated), "as above"), *(cell for cell in cells if cell not in listed)]
        listed.update(cells)
        taken = ", ".join(inspect.signature(probe).parameters)
        rows += [("" if place else f"`{name}({taken})`", *cell) for place, cell in enumerate(cells)]
    return table(("Probe and options", "Metric", "Meaning"), rows)


def benchmark(kept: summary.Summary) -> str:
    """The means of `BENCHMARK_COLUMNS`, with a row for each stack of the suite."""
    rows: dict[str, list[str]] = {}
    for figure, x in BENCHMARK_COLUMNS.values():
        for name, mean in benchmark_means(kept, figure, x).items():
            rows.setdefault(name, [name]).append(mean)
    return table(("Protocol", *BENCHMARK_COLUMNS), rows.values())


def benchmark_means(kept: summary.Summary, figure: str, x: int | str) -> dict[str, str]:
    """The mean of each stack at `x` in a figure of the suite, by the stack's name in the legend."""
    (plot,) = (each for each in load(SUITE).plots if each.figure == figure)
    lines = plots.lines_of(plot, kept)
    means = {}
    for label, look in plots.legend_of(plot, kept, lines).looks.items():
        mean = next(point.y for point in lines[label] if point.x == x)
        means[look.text] = f"{mean:,.0f}"
    return means


def account(compared: PaperComparison, summaries: dict[str, summary.Summary]) -> Iterator[tuple[str, str]]:
    """The claims of the works, and the outcomes of the bundled results by work, each with the name of its mark."""
    judged = [
        (
            each.work.cited_as,
            each.says,
            each.where,
            each.verdict,
            f"{len(each.judged) - len(each.differing)} of {len(each.judged)}" if each.judged else "",
            each.setting,
            each.seeds if each.is_measured else "no measured value",
            each.explanation,
        )
        for each in claims(compared)
    ]
    heads = ("Work", "Claim", "Where", "Verdict", "Values that agree", "Judged at", "Fewest seeds", "Why")
    yield "the claims", table(heads, judged)
    counts = Counter((row.document, row.outcome) for row in compared.rows if row.kind == MEASUREMENT and not row.timed)
    rows = [(work.systems, *(counts[work.number, outcome] for outcome in OUTCOMES)) for work in WORKS]
    text = f"{count(figures(compared))}\n\n{compared.agreement}\n\n"
    text += table(("Measurements", *map(str.capitalize, OUTCOMES)), rows)
    differing = sum(row.outcome == "differ" for row in compared.rows)
    guesses = sum(row.guess for row in compared.rows)
    text += f"\nWith CPU times included, {differing} values differ. Our reason is a guess for {guesses} of them.\n"
    older = "".join(f"- `{name}`: {each.older}\n" for name, each in summaries.items() if each.older)
    yield "the comparison", text + (older and f"\nThese results were made by an older model:\n\n{older}")


def sections() -> Iterator[tuple[str, str, str]]:
    """The page, the source named in the mark, and the text of each generated part."""
    yield "start/concepts.md", "the properties", properties()
    yield "start/choosing.md", "the five systems", five_systems()
    yield "reference/protocols.md", "the stacks to deploy", stacks(deployable=True)
    yield "reference/protocols.md", "the capabilities", capabilities()
    yield "reference/protocols.md", "the other stacks", stacks(deployable=False)
    yield "research/errata.md", "the works", works()
    yield "research/simulation.md", "the faults", variants(Fault, "fault")
    yield "research/simulation.md", "the workloads", variants(AnyWorkload, "workload")
    yield "reference/cli.md", "the commands", option_reference.sections()
    yield "addons/audit/broadcasts.md", "the fields", fields("trace.TraceEvent", "Field")
    yield "addons/audit/mapping.md", "the options", fields("audit.mapping.file.MappingOptions", "Key")
    yield "reference/protocols.md", "the limits", bounds()
    yield "reference/experiments.md", "the keys of an experiment", experiment_reference.sections()
    yield "reference/experiments.md", "the probes", probes()
    experiments = {name: load(name) for name in current_names()}
    summaries = {name: found for name in experiments if (found := summary.read(RESULTS[-1], name))}
    compared = compare(experiments, summaries, everything=True)
    yield from (("research/reproduction.md", *each) for each in account(compared, summaries))
    yield "research/benchmark.md", "the results", benchmark(summaries[SUITE])
    yield "../README.md", "the results", performance.beside_peers()
    yield from performance.sections()


if __name__ == "__main__":
    sys.exit(max(keep_current(page, source, "reference_tables.py", text) for page, source, text in sections()))
