"""Lists the consumer groups of all lines in a proposed mapping, so that the saved mapping notices a dead group.

The guess reads only a sample, in which a group may be absent. So this reads the logs once more, in this process.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

import pyarrow as pa

from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.guess.proposal import MappingGuess, as_toml
from causalcast.audit.queues import checks, reading
from causalcast.audit.queues.database import duck_database
from causalcast.audit.reading.formats import File

MOST_BYTES: Final = 512 * 2**20
"""The most text of logs that is read for its groups. The events of all lines are then in memory."""
MOST_SUBSCRIPTIONS: Final = 1000
"""The most pairs of a topic and a group that a proposal lists."""
_LISTED: Final = "groups = {}  # the groups in these logs: add any that is missing"
_UNLISTED: Final = '# groups = ["GROUP"]  # too much to list from these logs: name them all, or a dead group passes'


def with_groups_of_files(guess: MappingGuess, mapping: LogMapping, files: Sequence[File]) -> MappingGuess:
    """Return a guess whose promise has the groups of some files. `mapping` is that of the guess.

    Raises:
        InputUnusable: a file cannot be read.
    """
    if sum(file.text_size for file in files) > MOST_BYTES:
        return without_groups(guess)
    return _with_groups(guess, mapping, reading.read_spans(mapping, enumerate(reading.spans_of(files))))


def with_groups_of_rows(guess: MappingGuess, mapping: LogMapping, rows: pa.Table | Iterable[Any]) -> MappingGuess:
    """Do what `with_groups_of_files` does, for an Arrow table or records."""
    return _with_groups(guess, mapping, reading.read_table(mapping, "rows", rows))


def without_groups(guess: MappingGuess) -> MappingGuess:
    """Return a guess that tells its user to list the groups."""
    return _promising(guess, _UNLISTED)


def _with_groups(guess: MappingGuess, mapping: LogMapping, read: Iterable[pa.Table | reading.Receipt]) -> MappingGuess:
    """Complete the lines as the audit does, so that the listed groups are owed just what they are without the list."""
    terms = replace(checks.CheckTerms.of(mapping, has_publisher=False, by_lines=False), reused_ids="none")
    with duck_database() as database:
        tables = (each for each in read if isinstance(each, pa.Table))
        database.put("read", pa.concat_tables([reading.ROWS.empty_table(), *tables]))
        database.view("logged", f"SELECT * REPLACE (coalesce(id, {checks.PLACE}) AS id) FROM ({checks.named('read')})")
        database.keep("memberships", checks.memberships("read"))
        checks.complete_events(database, terms)
        pairs = database.rows(f"{checks.FOUND_SUBSCRIPTIONS} ORDER BY ALL LIMIT {MOST_SUBSCRIPTIONS + 1}")
    if not pairs:
        return guess
    if len(pairs) > MOST_SUBSCRIPTIONS or not all(row["grp"].strip(" *") for row in pairs):
        return without_groups(guess)
    by_topic: dict[str, list[str]] = {}
    for row in pairs:
        by_topic.setdefault(row["topic"], []).append(row["grp"])
    return _promising(guess, _LISTED.format(as_toml(by_topic if terms.has_topics else by_topic[""])))


def _promising(guess: MappingGuess, line: str) -> MappingGuess:
    """Return a guess with one more line in its table `[promise]`, which a preset's proposal lacks."""
    table = re.search(r"(?m)^\[promise\].*\n(?:.+\n)*", guess.text)
    if table is None:
        return replace(guess, text=f"{guess.text}\n[promise]\n{line}\n")
    return replace(guess, text=f"{guess.text[: table.end()]}{line}\n{guess.text[table.end() :]}")
