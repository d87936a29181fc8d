"""The chart of a group: published against handled over clock times, its incidents, and below them each pod's life."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from html import escape
from typing import Final

from causalcast.audit.report.charts import nice
from causalcast.audit.report.picture import shorten, visible
from causalcast.audit.report.words import amount, clip, clock_time, count
from causalcast.audit.result import GroupFlow, QueueScene

_WIDTH: Final = 1000
_LEFT: Final = 150
_RIGHT: Final = 30
_TOP: Final = 22
_BASE: Final = 172
"""The height at which the count of messages is 0."""
_FIRST_POD: Final = _BASE + 38
_POD_HEIGHT: Final = 20
_NAME: Final = 20
"""Characters of a pod's name beside its bar."""
_MOST_TICKS: Final = 8
_SECOND: Final = 10**9
_DAY: Final = 86_400
_TICK_SECONDS: Final = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, _DAY)


@dataclass(frozen=True, slots=True)
class _TimeAxis:
    """The times in nanoseconds at the left and right end of a chart."""

    first: int
    last: int

    def x(self, time: float) -> float:
        share = min(max((time - self.first) / (self.last - self.first), 0), 1)
        return _LEFT + share * (_WIDTH - _LEFT - _RIGHT)

    def ticks(self) -> Iterator[tuple[int, str]]:
        """Yield round times and their labels, which have the day if the axis is longer than one."""
        seconds = (self.last - self.first) / _SECOND
        whole_days = _DAY * (int(seconds / _MOST_TICKS / _DAY) + 1)
        step = _SECOND * next((each for each in _TICK_SECONDS if seconds / each <= _MOST_TICKS), whole_days)
        for time in range(-(-self.first // step) * step, self.last + 1, step):
            moment = datetime.fromtimestamp(time // _SECOND, UTC)
            yield time, f"{moment:%m-%d %H:%M}" if seconds > _DAY else f"{moment:%H:%M:%S}"


def draw_flow(flow: GroupFlow, scenes: Mapping[int, QueueScene]) -> str:
    """Return the chart as SVG. `scenes` has the incidents of the group by the numbers that mark them."""
    series = flow.messages
    published, handled = ([value or 0 for value in series.columns[name]] for name in ("published", "handled"))
    axis = _TimeAxis(series.start_ns, series.start_ns + len(published) * series.width_ns)
    edges = [axis.first + nth * series.width_ns for nth in range(len(published) + 1)]
    top = nice(max(*published, 2))
    height = _FIRST_POD + _POD_HEIGHT * len(flow.pods)

    def y(value: float) -> float:
        return _BASE - value / top * (_BASE - _TOP)

    def steps(values: Sequence[float]) -> list[str]:
        return [
            f"{axis.x(edge):.1f},{y(value):.1f}" for nth, value in enumerate(values) for edge in edges[nth : nth + 2]
        ]

    told = f"{clip(flow.group)}: {count(int(sum(published)))} published, {count(int(sum(handled)))} handled"
    parts = [f'<svg class="chart flow" viewBox="0 0 {_WIDTH} {height}" role="img" aria-label="{escape(told)}">']
    for number, scene in scenes.items():
        left = axis.x(scene.first_ns)
        width = max(axis.x(scene.last_ns) - left, 2)
        parts.append(f'<rect class="incident" x="{left:.1f}" y="{_TOP}" width="{width:.1f}" height="{height - _TOP}"/>')
        parts.append(f'<text class="mark" x="{left:.1f}" y="{_TOP - 7}" text-anchor="middle">{number}</text>')
    for value in (0, top / 2, top) if top % 2 == 0 else (0, top):
        parts.append(
            f'<line class="grid" x1="{_LEFT}" x2="{_WIDTH - _RIGHT}" y1="{y(value):.1f}" y2="{y(value):.1f}"/>'
        )
        parts.append(f'<text x="{_LEFT - 8}" y="{y(value) + 4:.1f}" text-anchor="end">{amount(value, "")}</text>')
    for time, label in axis.ticks():
        x = axis.x(time)
        parts.append(f'<line class="grid" x1="{x:.1f}" x2="{x:.1f}" y1="{_TOP}" y2="{_BASE + 5}"/>')
        parts.append(f'<text class="time" x="{x:.1f}" y="{_BASE + 19}" text-anchor="middle">{label}</text>')
    parts.append(f'<polygon class="unhandled" points="{" ".join(steps(published) + steps(handled)[::-1])}"/>')
    parts.append(f'<polyline class="l0" points="{" ".join(steps(published))}"/>')
    parts.append(f'<polyline class="l1" points="{" ".join(steps(handled))}"/>')
    for nth, (sent, done) in enumerate(zip(published, handled, strict=True)):
        left = axis.x(edges[nth])
        tip = f"from {clock_time(edges[nth] // 1000)}: {count(int(sent))} published, {count(int(done))} handled"
        parts.append(
            f'<rect class="slice" x="{left:.1f}" y="{_TOP}" width="{axis.x(edges[nth + 1]) - left:.1f}" '
            f'height="{_BASE - _TOP}"><title>{tip}</title></rect>'
        )
    return "".join([*parts, *_lives(flow, axis), "</svg>"])


def _lives(flow: GroupFlow, axis: _TimeAxis) -> Iterator[str]:
    """Yield a named bar for each pod, from its first event to its last."""
    for row, pod in enumerate(flow.pods):
        y = _FIRST_POD + row * _POD_HEIGHT
        left = axis.x(pod.first_ns)
        name = escape(shorten(visible(pod.process), _NAME, "…"))
        tip = f"{escape(clip(pod.process))}: {clock_time(pod.first_ns // 1000)} to {clock_time(pod.last_ns // 1000)}"
        yield f'<text x="{_LEFT - 8}" y="{y + 4}" text-anchor="end">{name}</text>'
        yield (
            f'<rect class="life" x="{left:.1f}" y="{y - 4}" width="{max(axis.x(pod.last_ns) - left, 2):.1f}" '
            f'height="8" rx="4"><title>{tip}</title></rect>'
        )
