"""Write the audit's tables of findings and its reference page; `--check` only says whether they are current."""

import ast
import sys
from collections.abc import Iterator

from causalcast.audit.broadcasts.checks.violations import PROPERTY
from causalcast.audit.report import queue, words
from causalcast.audit.result import EXCUSES, UNDECIDED
from marked import DOCS, keep_current, table

REFERENCE = {
    "the results": ("audit/queues/outputs.py", "audit/broadcasts/findings/outputs.py"),
    "the required deliveries": (
        "audit/broadcasts/logs/membership.py",
        "audit/broadcasts/logs/subscriptions.py",
        "audit/broadcasts/logs/faults.py",
    ),
    "the doubts": ("audit/queues/doubts.py", "audit/queues/silent_groups.py"),
    "the monitor": ("audit/queues/monitor/watching.py",),
    "the readers": ("audit/reading/sources.py", "audit/reading/values.py", "audit/reading/storage.py"),
    "the histories": (
        "audit/histories/__init__.py",
        "audit/histories/guarantees.py",
        "audit/histories/broadcast.py",
        "audit/histories/reading.py",
        "audit/histories/jepsen.py",
        "audit/histories/awdit.py",
    ),
    "the importers": (
        "audit/broadcasts/carried/check.py",
        "trace/importers/shiviz_logs.py",
        "trace/importers/tla_traces.py",
        "trace/importers/spans.py",
    ),
}
"""The modules whose docstrings make up each part of the reference page, by the source that its mark names."""


def docstring_of(path: str) -> str:
    """The docstring of a module below `causalcast`, under a link to its file."""
    source = (DOCS.parent / "src/causalcast" / path).read_text(encoding="utf-8")
    return f"**[`{path}`](../../src/causalcast/{path})**\n\n{ast.get_docstring(ast.parse(source))}\n"


def sections() -> Iterator[tuple[str, str, str]]:
    """The page, the source named in the mark, and the text of each generated part."""
    of_queues = ((f"`{kind}`", meaning) for kind, meaning in queue.MEANINGS.items())
    yield "addons/audit/queues.md", "the findings of a queue", table(("Kind", "Meaning"), of_queues)
    of_broadcasts = ((f"`{kind}`", PROPERTY.get(kind, ""), meaning) for kind, meaning in words.MEANINGS.items())
    yield (
        "addons/audit/broadcasts.md",
        "the findings of a broadcast",
        table(("Kind", "Property", "Meaning"), of_broadcasts),
    )
    excuses = ((f"`{excuse}`", why, "yes" if excuse in UNDECIDED else "no") for excuse, why in EXCUSES.items())
    headings = ("Excuse", "Why a process may lack the messages", "Leaves loss not judged")
    yield "reference/audit.md", "the excuses", table(headings, excuses)
    for source, paths in REFERENCE.items():
        yield "reference/audit.md", source, "\n".join(map(docstring_of, paths))


if __name__ == "__main__":
    sys.exit(max(keep_current(page, source, "audit_tables.py", text) for page, source, text in sections()))
