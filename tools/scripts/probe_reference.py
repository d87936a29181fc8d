"""The page of probes. `reference_tables.py` writes its index, which has the names of each probe's metrics.

This module is also a hook of MkDocs: in the site that `make docs` builds, a table with each metric's meaning takes the
place of that index.
"""

from __future__ import annotations

import inspect

from causalcast.lab.metrics import PROBES
from marked import table


def call(name: str) -> str:
    """Return a probe's name with its options."""
    return f"`{name}({', '.join(inspect.signature(PROBES[name]).parameters)})`"


def index() -> str:
    """Return a line for each probe, with the names of its metrics."""
    metrics = {name: ", ".join(f"`{metric.name}`" for metric in probe.metrics) for name, probe in PROBES.items()}
    return "".join(f"- {call(name)}: {names}\n" for name, names in metrics.items())


def meanings() -> str:
    """Return a table with a row for each metric."""
    rows = []
    for name, probe in PROBES.items():
        for position, metric in enumerate(probe.metrics):
            rows.append(("" if position else call(name), f"`{metric.name}`", metric.what))
    return table(("Probe and options", "Metric", "Meaning"), rows)


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page with the table in place of the index. MkDocs calls this function for each page."""
    return markdown.replace(index(), meanings())
