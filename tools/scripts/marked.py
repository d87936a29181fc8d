"""The part of a page of the documentation that a script writes, between two marks, and its tables and charts."""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"


def keep_current(name: str, source: str, script: str, text: str) -> int:
    """Write `text` between the marks of the page `name`; with `--check` only say whether it is there already.

    The marks are `<!-- from SOURCE: tools/scripts/SCRIPT writes what follows -->` and one for the end.
    Returns the exit status.
    """
    path = DOCS / name
    begin = f"<!-- from {source}: tools/scripts/{script} writes what follows -->\n"
    end = f"<!-- end of what tools/scripts/{script} writes -->\n"
    page = path.read_text(encoding="utf-8")
    before, first, rest = page.partition(begin)
    _, last, after = rest.partition(end)
    if not (first and last):
        raise SystemExit(f"{path}: the marks around what tools/scripts/{script} writes are missing")
    return store(path, f"{before}{begin}\n{text}\n{end}{after}", script)


def store(path: Path, text: str, script: str) -> int:
    """Make `text` the content of a page; with `--check` only say whether it is. Returns the exit status."""
    if path.read_text(encoding="utf-8") == text:
        return 0
    if "--check" in sys.argv[1:]:
        print(f"{path} is not current: run python tools/scripts/{script}", file=sys.stderr)
        return 1
    path.write_text(text, encoding="utf-8")
    return 0


def table(headings: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """A Markdown table."""
    lines = (headings, ["---"] * len(headings), *rows)
    cells = ((" ".join(str(cell).split()).replace("|", "\\|") for cell in line) for line in lines)
    return "".join(f"| {' | '.join(line)} |\n" for line in cells)


def bar_chart(title: str, axis: str, bars: Mapping[str, float]) -> str:
    """A block of Mermaid with a bar for each label. Labels carry the values, since short bars look alike."""
    values = [int(value) if value == int(value) else value for value in bars.values()]
    labels = [f"{label}: {value:,}" for label, value in zip(bars, values, strict=True)]
    return f"""```mermaid
---
config:
  xyChart: {{height: {max(300, 100 + 22 * len(bars))}, titleFontSize: 16, yAxis: {{labelFontSize: 10}}}}
  themeVariables: {{xyChart: {{plotColorPalette: "#5c6bc0"}}}}
---
xychart-beta horizontal
    title "{title}"
    x-axis {json.dumps(labels)}
    y-axis "{axis}" 0 --> {max(values)}
    bar {values}
```
"""
