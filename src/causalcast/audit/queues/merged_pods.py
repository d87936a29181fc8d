"""Notices a log in which several pods seem to be one process, as behind a prefix that no envelope knows.

Two pods at one message then look like one process that begins the message again during its own attempt. So does a
process that was restarted, or that logs no failures. The text tells these apart: the lines of two pods differ in more
than their times, and do so before the id, where prefixes stand. In JSON, they may differ in any text.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from causalcast.audit.mapping.file import FILE, FOLDER, PARENT, LogMapping
from causalcast.audit.mapping.patterns import TIMESTAMP
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.queues.findings import log_line
from causalcast.audit.queues.quoting import with_texts
from causalcast.audit.queues.reading import LocatedPiece
from causalcast.audit.queues.runs import logged_id
from causalcast.audit.reading.reader import FileSpan
from causalcast.audit.report.queue import location
from causalcast.audit.result import LogLine

_MOST_PAIRS: Final = 50
_OF_A_LONE_CONSUMER: Final = """
    SELECT process FROM writers WHERE grp IN (SELECT grp FROM writers GROUP BY grp HAVING count(DISTINCT process) = 1)
"""


def doubts_on_processes(
    database: SqlDatabase, mapping: LogMapping, pieces: Sequence[LocatedPiece], spans: Sequence[FileSpan]
) -> Iterator[str]:
    """Yield a sentence if a process that is named by its file or envelope seems to be several.

    A field that the mapping names is trusted. So is a file of its own, where the group's other pods have theirs.
    """
    if {FILE, FOLDER, PARENT}.isdisjoint(mapping.paths("process")):
        return
    doubted = {row["process"] for row in database.rows(_OF_A_LONE_CONSUMER)}
    doubted.update(name for (_, _, tally), _ in pieces if len(tally.periods) > 1 for name in tally.periods)
    rows = database.rows("SELECT receipts FROM begun_again ORDER BY receipts")
    pairs = [tuple(map(log_line, row["receipts"])) for row in rows if row["receipts"][0]["process"] in doubted]
    for first, second in with_texts(pairs[:_MOST_PAIRS], pieces, spans) if spans else pairs:
        if first.text is None or second.text is None or _author(first) != _author(second):
            yield (
                f"{first.process} begins {first.message} again during its own attempt ({location(second)}), so it "
                "seems to be several pods: set process in [fields] to what names each, or map the line of a failure"
            )
            return


def _author(line: LogLine) -> str:
    """Return the part of a line that may name its pod."""
    text = TIMESTAMP.sub("", line.text or "")
    if text.startswith("{"):
        return "".join(text.split('"')[1::2])
    return text.rpartition(logged_id(line.message))[0] or text
