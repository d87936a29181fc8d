"""The page: one HTML file that opens from disk.

Names and lines from a trace are written by whoever wrote the trace. Every string is therefore spelt out by
`picture.visible` and escaped by the template engine before it reaches the page, and the page's own policy forbids
it to load or run anything but what it was made with.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from markupsafe import Markup, escape

from causalcast.audit.report import queue as queue_report
from causalcast.audit.report.charts import CHARTS, draw_chart
from causalcast.audit.report.flow import draw_flow
from causalcast.audit.report.groups import FindingsOfKind, group_findings
from causalcast.audit.report.picture import SVG_DARK, SVG_LIGHT, SVG_STYLE, draw_svg, draw_text, visible
from causalcast.audit.report.words import (
    clip,
    count,
    date_and_time,
    elapsed,
    excuses,
    guess_sentence,
    percent,
    plural,
    quantity,
    verdict,
)
from causalcast.audit.result import (
    EXCUSES,
    MOST_LOST,
    AuditResult,
    Distribution,
    Entitlement,
    ProcessSummary,
    QueueReport,
    SpaceTime,
)
from causalcast.support.version import __version__
from causalcast.support.whole_files import replacing

if TYPE_CHECKING:
    from jinja2 import Environment

MAX_PAGE_BYTES: Final = 5_000_000
"""The largest size of a page. A page that would be larger shows less of everything, and says so."""
FIRST_ROWS: Final = 25
"""Rows of a long table that stand in the page itself; the script pages through the others."""


@dataclass(frozen=True, slots=True)
class _Limits:
    """How much of a result a page shows: roots of a kind, what each explains, rows, notes, characters of a text."""

    roots: int = 100
    derived: int = 20
    processes: int = 20_000
    entitlements: int = 1_000
    quarantined: int = 1_000
    listed: int = 200
    text: int = 400
    lost: int = MOST_LOST

    def halved(self) -> _Limits:
        """Return limits for a page of about half the size."""
        return _Limits(*(max(1, getattr(self, name) // 2) for name in self.__slots__))


@dataclass(frozen=True, slots=True)
class _Metric:
    """One row of the page's table of measures."""

    name: str
    about: str
    measured: Distribution


def write_report(result: AuditResult, path: Path) -> None:
    """Write `result` as one HTML file to `path`: whole or not at all, and replacing what was there."""
    page = render_report(result)
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as file:
        file.write(page.encode())


def render_report(result: AuditResult) -> str:
    """Return the page of `write_report`, at most `MAX_PAGE_BYTES` of it; the same result gives the same page."""
    limits = _Limits()
    page = _render(result, limits)
    while len(page.encode("utf-8", "surrogatepass")) > MAX_PAGE_BYTES and limits != limits.halved():
        limits = limits.halved()
        page = _render(result, limits)
    return page


def _render(result: AuditResult, limits: _Limits) -> str:
    if result.queue is not None:
        return _render_queue(result, result.queue, limits)
    script = _asset("report.js")
    groups = group_findings(result, limits.roots, limits.derived)
    processes = _order_processes(result.processes)
    return (
        _environment(limits.text)
        .get_template("report.html")
        .render(
            result=result,
            version=__version__,
            verdict=verdict(result),
            sentence=_sentence(result, groups),
            first=next((root for group in groups for root in group.roots), None),
            groups=groups,
            metrics=_metrics(result),
            charts=CHARTS,
            unmeasured=_unmeasured(result),
            fates=Counter(p.fate for p in result.processes).most_common(20),
            suspects=result.suspects[: limits.listed],
            processes=_process_table(processes[: limits.processes]),
            entitlements=_entitlement_table(result.entitlements[: limits.entitlements]),
            excuses=EXCUSES,
            quarantine=_quarantine_table(result, limits),
            first_rows=FIRST_ROWS,
            listed=limits.listed,
            limits=limits,
            style=Markup(_style()),
            script=Markup(script),
            script_hash=base64.b64encode(hashlib.sha256(script.encode()).digest()).decode(),
        )
    )


def _render_queue(result: AuditResult, queue: QueueReport, limits: _Limits) -> str:
    template = _environment(limits.text).get_template("queue.html")
    return template.render(
        result=result,
        queue=queue,
        limits=limits,
        version=__version__,
        verdict=verdict(result),
        sentence=queue_report.sentence(result, queue),
        headlines=queue_report.headlines(result, queue),
        flows=[(flow, queue_report.scenes_of(queue, flow.group)) for flow in queue.flows],
        logs=[queue_report.log_cells(each) for each in queue.logs[: limits.listed]],
        headings=queue_report.HEADINGS,
        rows=[queue_report.group_cells(group, queue) for group in queue.groups],
        meanings=queue_report.MEANINGS,
        lag=queue_report.LAG,
        location=queue_report.location,
        quote=queue_report.quote,
        style=Markup(_style()),
    )


def _asset(name: str) -> str:
    return (files("causalcast.audit.report") / "templates" / name).read_text("utf-8")


def _style() -> str:
    """Return the style: light colours, the dark ones by the system's wish and by the page's switch, the rules."""
    dark = _asset("dark.css").strip() + SVG_DARK
    return (
        f":root{{color-scheme:light;{_asset('light.css').strip()}{SVG_LIGHT}}}\n"
        f"@media(prefers-color-scheme:dark){{:root:not([data-theme=light]){{color-scheme:dark;{dark}}}}}\n"
        f":root[data-theme=dark]{{color-scheme:dark;{dark}}}\n{_asset('report.css')}{SVG_STYLE}"
    )


def _environment(text: int) -> Environment:
    """Return the template engine, with the filters of the page. `clip` keeps `text` characters."""
    from jinja2 import Environment, PackageLoader, StrictUndefined  # noqa: PLC0415 - slow, and most audits have no page

    templates = Environment(
        loader=PackageLoader("causalcast.audit.report"),
        autoescape=True,
        finalize=_finalize,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    templates.filters.update(
        count=count,
        quantity=quantity,
        plural=plural,
        percent=percent,
        elapsed=elapsed,
        clip=lambda value: clip(value, text),
        headline=lambda value: clip(value, 2 * text),
        svg=_svg,
        drawn=_drawn,
        chart=lambda chart, timeline: Markup(draw_chart(chart, timeline)),
        flow=lambda flow, scenes: Markup(draw_flow(flow, scenes)),
        clock=lambda nanoseconds: date_and_time(nanoseconds // 1000),
        guessed=guess_sentence,
        data=_data,
        figures=_figures,
    )
    return templates


def _finalize(value: Any) -> Any:
    """Escape the control characters in every value that a template prints, so that no template can forget to."""
    return visible(value) if isinstance(value, str) and not isinstance(value, Markup) else value


def _svg(picture: SpaceTime) -> Markup:
    return Markup(draw_svg(picture, styled=False))


def _drawn(picture: SpaceTime) -> Markup:
    return escape(draw_text(picture, 120))


def _data(rows: Sequence[Sequence[str | int]]) -> Markup:
    """Return rows as JSON for a script element.

    `<`, `>` and `&` are escaped, so that no value can close the element.
    """
    text = json.dumps(rows, ensure_ascii=True, separators=(",", ":"))
    return Markup(text.replace("&", "\\u0026").replace("<", "\\u003c").replace(">", "\\u003e"))


def _figures(value: float | None) -> str:
    return "" if value is None else f"{value:,.6g}"


def _process_table(processes: Sequence[ProcessSummary]) -> list[tuple[str | int, ...]]:
    return [(clip(p.process), clip(p.fate), p.events, p.broadcasts, p.deliveries, p.stables) for p in processes]


def _entitlement_table(rows: Sequence[Entitlement]) -> list[tuple[str | int, ...]]:
    return [
        (clip(r.process), clip(r.topic) or "-", r.owed, r.delivered, r.missing, sum(r.excused.values()), excuses(r))
        for r in rows
    ]


def _quarantine_table(result: AuditResult, limits: _Limits) -> list[tuple[str | int, ...]]:
    return [
        (clip(row.file), "-" if row.line is None else row.line, clip(row.reason), clip(row.text, limits.text))
        for row in result.quarantine[: limits.quarantined]
    ]


def _order_processes(processes: Sequence[ProcessSummary]) -> list[ProcessSummary]:
    """Put first whoever was more than a plain member: those decide how the verdict has to be read."""
    return sorted(processes, key=lambda p: p.fate == "member")


def _sentence(result: AuditResult, groups: Sequence[FindingsOfKind]) -> str:
    """Return the summary below the verdict of a broadcast."""
    total = sum(group.total for group in groups)
    roots = sum(result.roots.values())
    scope = (
        f"{plural(result.messages, 'message')}, {plural(result.deliveries, 'delivery', 'deliveries')} and "
        f"{plural(len(result.processes), 'process', 'processes')}"
    )
    if result.verdict == "pass":
        aside = f" {plural(total, 'finding')} below did not decide against it." if total else ""
        said = f"Every property that could be checked holds for {scope}.{aside}"
        if "P1" in result.not_judged and not result.messages:
            said = f"The clocks and causes of {plural(result.events, 'event')} hold; there are no broadcasts."
    else:
        said = f"{plural(total, 'finding')} of {plural(len(groups), 'kind')} among {scope}."
        if 0 < roots < total:
            said += f" {plural(roots, 'root')} {'explains' if roots == 1 else 'explain'} all of them."
    if result.loss_undecided:
        absent = plural(result.entitlement_total.undecided, "missing delivery", "missing deliveries")
        said += f" {absent} may have been required."
    if result.not_judged:
        said += f" Not judged: {', '.join(result.not_judged)}."
    if result.quarantined:
        said += f" {plural(result.quarantined, 'row')} could not be used and stood aside."
    return said


def _unmeasured(result: AuditResult) -> list[tuple[str, list[str]]]:
    """Return why some charts are not there, each reason with their titles."""
    found: dict[str, list[str]] = {}
    for chart in CHARTS:
        if not chart.shown(result.timeline):
            found.setdefault(chart.absent, []).append(chart.title.lower())
    return list(found.items())


def _metrics(result: AuditResult) -> list[_Metric]:
    metrics = [
        _Metric("Latency", "from a broadcast to its delivery elsewhere; relies on two clocks", result.latency),
        _Metric("Stability delay", "from a delivery to its report as stable, at one process", result.stability_delay),
        _Metric("Payload", "application bytes a message", result.payload_bytes),
        _Metric("Overhead", "everything else on the wire, a message", result.overhead_bytes),
    ]
    if result.transport is not None and result.transport.receives:
        about = "from the first reception to the delivery, at one process"
        metrics.insert(1, _Metric("In the buffer", about, result.transport.wait))
    return metrics
