"""Finds the preset that fits some logs, and the lines with which an application publishes that preset's jobs.

    web.log      Queued mail task 7f3a
    worker.log   Task send_mail[7f3a] received

A worker's preset knows only the worker's lines. Without the publisher's, a job that never arrives leaves no trace.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from causalcast.audit.mapping.enrichment import Enricher
from causalcast.audit.mapping.file import load_mapping
from causalcast.audit.mapping.guess.kinds import ShapeSorter, is_a_case_of, pattern_for
from causalcast.audit.mapping.guess.pairs import sender_of
from causalcast.audit.mapping.guess.proposal import PUBLISHING, MappingGuess, as_comment, as_toml, with_doubts
from causalcast.audit.mapping.guess.sample import SampleLine, sample_lines
from causalcast.audit.mapping.guess.shared import Mention, columns_in
from causalcast.audit.mapping.guess.sides import Side
from causalcast.audit.mapping.patterns import EVENT
from causalcast.audit.mapping.presets import PRESETS
from causalcast.audit.mapping.promise import QUEUE_EVENTS
from causalcast.audit.mapping.records import RecordChunk
from causalcast.audit.mapping.workers import WORKERS

_LINES_FOR_A_PRESET: Final = 3000


def guess_by_preset(chunks: Sequence[tuple[str, RecordChunk]]) -> MappingGuess | None:
    """Return the preset that fits the records of some files, if one does. With a publisher's lines it is in doubt."""
    name, examples = _best_preset([some for _, some in chunks])
    if name is None:
        return None
    comments = (f"# {event}: {as_comment(examples[event])}\n" for event in QUEUE_EVENTS if event in examples)
    text = f'preset = "{name}"\n{"".join(comments)}'
    if name not in WORKERS:
        return MappingGuess(text)
    sample, jobs = _lines_and_jobs(name, chunks)
    has_other_logs = any(line.log not in jobs.logs for line in sample)
    sent = sender_of(jobs, sample, columns_in(sample, None)) if has_other_logs else None
    if sent is None:
        return MappingGuess(text)
    kind, *others = ShapeSorter(sample).around([sent.mentions])
    pattern = pattern_for(kind, [other for other in others if not is_a_case_of(other, kind)]).text
    crossing = len(sent.first_lines.keys() & jobs.first_lines.keys())
    doubt = (
        f"the lines {kind.label!r} seem to publish {crossing:,} of the {len(jobs.first_lines):,} jobs: "
        "check them, and add any other lines that publish jobs"
    )
    text += f"\n[patterns]\n# {as_comment(kind.lines[0].shown)}\npublished = {as_toml(pattern or PUBLISHING)}\n"
    return MappingGuess(with_doubts(text, [doubt]), (doubt,), crossing)


def _best_preset(chunks: Sequence[RecordChunk]) -> tuple[str | None, dict[str, str]]:
    """Return the preset that knows the most lines, and one line for each of its events."""
    most = _LINES_FOR_A_PRESET // max(len(chunks), 1) + 100
    best: list[tuple[str, str]] = []
    chosen = None
    for name in PRESETS:
        mapping = load_mapping({"preset": name})
        found = []
        for some in chunks:
            first = replace(some, records=some.records[:most], lines=some.lines[:most], texts=some.texts[:most])
            enriched = Enricher(mapping).enriched(first)
            for index, record in enumerate(enriched.records):
                if word := mapping.word_for(record.get(EVENT) or record.get("$span") or ""):
                    found.append((mapping.events[word], record.get("$span") or enriched.text(index)))
        is_telling = name != "rq" or "acknowledged" in dict(found)  # its start of a job looks like many a line
        if is_telling and len(found) > len(best):
            best = found
            chosen = name
    return chosen, dict(reversed(best))


def _lines_and_jobs(preset: str, chunks: Sequence[tuple[str, RecordChunk]]) -> tuple[list[SampleLine], Side]:
    """Return the records of some files as a sample, and those of its lines in which a worker's preset finds a job."""
    mapping = load_mapping({"preset": preset})
    size = sum(len(some.lines) for _, some in chunks)
    sample = []
    jobs = {}
    for path, some in chunks:
        for line, record in zip(sample_lines(path, some, size), Enricher(mapping).enriched(some).records, strict=True):
            line.process = line.log = line.origin
            line.fields = {}  # the preset takes the id from a pattern
            sample.append(line)
            if EVENT in record:
                jobs[line] = Mention(str(record["id"]), 0)
    return sample, Side(jobs)
