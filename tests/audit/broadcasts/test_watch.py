"""`causalcast watch` on growing files: each line is read once, over restarts too; the verdict is the batch audit's."""

from __future__ import annotations

import json
import os
import pickle
import shutil
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from causalcast.audit import watch
from causalcast.audit.broadcasts.live import attempts, follow, stream
from causalcast.audit.broadcasts.live import watcher as watching
from causalcast.audit.engine.base import LocalEngine
from causalcast.audit.errors import EnvironmentUnusable, InputUnusable, JobFailed
from causalcast.audit.reading.sources import WATCH_STATE, find_inputs
from causalcast.audit.watching import conclude
from tests.audit.local import run_audit
from tests.audit.logs import PAIR, lines, log

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


Watcher = partial(watching.FolderWatcher, engine="local")
THIRD = log("c", "deliver b:1", "deliver a:1", "deliver a:2")


@pytest.fixture(autouse=True)
def quick(limits) -> None:
    limits(watching, PERIOD=0.01)
    limits(attempts, PAUSES=(0.0, 0.02))
    limits(stream, TRIGGER="100 milliseconds")


def watched(folder: Path, **options: object) -> watching.FolderWatcher:
    watcher = Watcher(folder, **options)
    watcher.run(lambda _: None, lambda quiet: quiet > 0)
    return watcher


def test_what_grows_is_judged_once_over_a_restart(tmp_path: Path) -> None:
    watch_over_a_restart("local", tmp_path)


@pytest.mark.usefixtures("spark")
def test_what_grows_is_judged_once_over_a_restart_on_spark(tmp_path: Path) -> None:
    watch_over_a_restart("spark", tmp_path)


def watch_over_a_restart(engine: str, tmp_path: Path) -> None:
    trace = tmp_path / "trace"
    trace.mkdir()
    text = {"a": lines(PAIR[:3]), "b": lines(PAIR[3:]), "c": lines(THIRD)}
    for process, rows in text.items():
        (trace / f"{process}.jsonl").write_text("\n".join(rows[:1]) + "\n" + rows[1][:10])

    first = Watcher(trace)
    first.run(lambda _: None, lambda _: first.progress.events >= 3)
    assert first.progress.window.shown == set()
    for process, rows in text.items():
        (trace / f"{process}.jsonl").write_text("\n".join(rows) + "\n")
    second = Watcher(trace, engine=engine)
    assert second.progress.events == 3
    second.run(lambda _: None, lambda quiet: quiet > 0)

    assert second.progress.needs_batch == ["causal-order: to be counted on the whole trace"]
    assert ("causal-order", "c", "b:1") in [(f["kind"], f["process"], f["message"]) for f in second.findings()]
    assert second.progress.window.total == run_audit([trace]).counts == {"causal-order": 1}


@pytest.mark.parametrize("fault", ["killed", "version", "torn", "rows", "pickle"])
def test_a_state_that_cannot_be_used_is_made_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    class Code:
        def __reduce__(self) -> tuple[object, ...]:
            return os.mkdir, (str(tmp_path / "ran"),)

    for name, rows in (("ab", PAIR), ("c", THIRD)):
        (tmp_path / f"{name}.jsonl").write_text("\n".join(lines(rows)) + "\n")
        first = watched(tmp_path)
    found, saved = first.findings(), first.state / watching.SAVED
    if fault == "version":
        monkeypatch.setattr(watching, "version", lambda: "another")
    elif fault in ("torn", "rows"):
        os.truncate(saved if fault == "torn" else next(first.state.glob("*.arrow")), 100)
    else:
        saved.unlink()
    if fault == "pickle":
        (first.state / "window.pickle").write_bytes(pickle.dumps(Code()))

    again = watched(tmp_path)

    assert (again.progress.step, again.progress.events, again.discarded) == (0, 9, fault != "killed")
    assert (again.findings(), len(found)) == (found, 1)
    assert not (tmp_path / "ran").exists()
    assert not Watcher(tmp_path).discarded


def test_bad_lines_are_counted_and_leave_the_verdict_to_the_batch_audit(tmp_path: Path) -> None:
    rows = [*lines(PAIR), "no json", json.dumps({"process": "a", "seq": 9})]
    (tmp_path / "a.jsonl").write_text("\n".join(rows) + "\n")
    watcher = watched(tmp_path)

    assert watcher.progress.bad == 2
    assert watcher.progress.needs_batch[0].startswith("2 rows")


def test_what_watch_has_not_read_leaves_the_verdict_to_the_batch_audit(tmp_path: Path) -> None:
    """A last line that is torn, files that became shorter or vanished, and those that watch does not follow."""
    for name, rows in (("a", PAIR[:3]), ("b", PAIR[3:]), ("c", log("c", "join")), ("d", log("d", "join"))):
        (tmp_path / f"{name}.jsonl").write_text("\n".join(lines(rows)) + "\n")
    watcher = Watcher(tmp_path)
    other = ("e.json", ".f.jsonl", "clocks.import")

    def spoil(quiet: float) -> bool:
        if quiet < 0.02 or watcher.progress.events < 8:
            return False
        with (tmp_path / "a.jsonl").open("a") as file:
            file.write('{"process": "a", "se')
        (tmp_path / "c.jsonl").write_text("")
        (tmp_path / "d.jsonl").unlink()
        for name in other:
            (tmp_path / name).write_text(json.dumps(THIRD))
        return True

    progress = watcher.run(lambda _: None, spoil)

    assert not progress.window.open_questions
    spoilt = [str(tmp_path / name) for name in ("a.jsonl", "c.jsonl", "d.jsonl", *other)]
    assert {doubt.split()[0].rstrip(":") for doubt in progress.unread} == set(spoilt)
    assert set(progress.unread) <= set(progress.needs_batch)


def test_watch_that_is_ended_before_its_first_step_has_the_verdict_of_the_batch_audit(tmp_path: Path) -> None:
    watcher = Watcher(tmp_path)
    progress = watcher.run(lambda _: None, lambda _: True)
    with pytest.raises(InputUnusable, match="no trace file in this directory"):
        conclude(watcher)

    (tmp_path / "abc.jsonl").write_text("\n".join(lines([*PAIR, *THIRD])) + "\n")
    watcher = Watcher(tmp_path)
    progress = watcher.run(lambda _: None, lambda _: True)
    answer = conclude(watcher)

    assert progress.events == 0
    assert (answer.verdict, answer.events, answer.counts) == ("fail", 9, {"causal-order": 1})


def test_what_is_read_to_its_end_is_in_no_doubt(tmp_path: Path) -> None:
    (tmp_path / "ab.jsonl").write_text("\n".join(lines(PAIR)) + "\n")
    for _ in range(2):  # when it is started again nothing is new
        progress = Watcher(tmp_path).run(lambda _: None, lambda quiet: quiet > 0.02)
        assert (progress.events, progress.needs_batch) == (6, [])


def test_lines_that_are_no_utf8_are_no_rows(tmp_path: Path) -> None:
    rows = "".join(f'{{"process":"{name}","seq":1,"event":"join"}}\n' for name in "éè")
    (tmp_path / "c.jsonl").write_bytes(rows.encode("latin-1"))

    progress = Watcher(tmp_path).run(lambda _: None, lambda quiet: quiet > 0.02)

    assert (progress.events, progress.bad) == (0, 2)


def test_a_folder_that_vanishes_is_one_clear_line(tmp_path: Path) -> None:
    trace = tmp_path / "trace"
    trace.mkdir()
    (trace / "ab.jsonl").write_text("\n".join(lines(PAIR)) + "\n")
    watcher = Watcher(trace, tmp_path / "state")

    def remove(quiet: float) -> bool:
        if watcher.progress.events == len(PAIR) and trace.is_dir():
            shutil.rmtree(trace)
        return quiet > 20

    with pytest.raises(InputUnusable, match=f"{trace}: no such file") as raised:
        watcher.run(lambda _: None, remove)
    assert "Traceback" not in str(raised.value)
    assert "\n" not in str(raised.value)


def test_a_state_that_would_be_followed_is_refused(tmp_path: Path) -> None:
    trace = tmp_path
    for inside in (trace, trace / "state"):
        with pytest.raises(InputUnusable, match="would be followed"):
            Watcher(trace, inside)


def test_a_step_of_watch_that_was_killed_is_no_unfinished_trace(tmp_path: Path) -> None:
    (tmp_path / "ab.jsonl").write_text("\n".join(lines(PAIR)) + "\n")
    state = tmp_path / WATCH_STATE
    state.mkdir()
    (state / ".findings-000000001.jsonl.tmp").write_text('{"prop')

    assert find_inputs([tmp_path]).unread == ()


def test_no_folder_is_one_clear_line(tmp_path: Path) -> None:
    with pytest.raises(InputUnusable, match="no such directory"):
        Watcher(tmp_path / "absent")


def written(path: Path, rows: list[dict[str, object]]) -> None:
    with path.open("a") as file:
        file.write("\n".join(lines(rows)) + "\n")


@pytest.mark.parametrize("failing", [{1, 2, 4, 5}, {1, 2, 3}])
def test_a_step_that_spark_fails_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing: set[int]
) -> None:
    """The first three runs are those of the step; then come the stages of the audit at the end."""
    run, calls, said = LocalEngine.run, [], []

    def busy(engine: LocalEngine, name: str, *arguments: object) -> object:
        calls.extend([name] * name.startswith("Reading"))
        if name.startswith("Reading") and len(calls) in failing:
            raise JobFailed("a Spark job failed: Python worker failed to connect back")
        return run(engine, name, *arguments)

    monkeypatch.setattr(LocalEngine, "run", busy)
    written(tmp_path / "abc.jsonl", [*PAIR, *THIRD])
    watching_it = partial(watch, tmp_path, engine="local", until_quiet=0, progress=said.append)
    if 3 in failing:
        with pytest.raises(EnvironmentUnusable, match=r"connect back \(3 times in a row\)"):
            watching_it()

    result = watching_it()

    assert (result.events, result.counts, len(result.findings)) == (9, {"causal-order": 1}, 1)
    assert sum(text.startswith("Trying again") for text in said) == (2 if 3 in failing else 4)


def test_a_finding_stands_when_its_rows_are_gone(tmp_path: Path) -> None:
    written(tmp_path / "ab.jsonl", PAIR)
    written(tmp_path / "c.jsonl", THIRD)

    result = watch(tmp_path, engine="local", until_quiet=0, on_finding=lambda _: (tmp_path / "c.jsonl").unlink())

    assert run_audit(tmp_path).verdict == "pass"
    assert (result.verdict, result.counts) == ("fail", {"causal-order": 1})


def test_a_pass_after_a_finding_says_why(tmp_path: Path) -> None:
    """The first subscription shows that others need one too, and `c` has none."""
    rows = log("a", "broadcast a:1", "broadcast a:2") + log("c", "deliver a:2")
    written(tmp_path / "c.jsonl", [row | {"topic": "news"} for row in rows])
    late = {"process": "c", "seq": 2, "event": "subscribe", "topic": "other"}

    result = watch(tmp_path, engine="local", until_quiet=0, on_finding=lambda _: written(tmp_path / "c.jsonl", [late]))

    assert (result.verdict, len(result.findings)) == (run_audit(tmp_path).verdict, 1) == ("pass", 1)
    assert "excuse what was shown" in result.notes[-1]


def test_a_stream_of_the_caller_is_judged_once_although_a_batch_fails_and_watch_starts_again(
    spark: SparkSession, tmp_path: Path, limits
) -> None:
    limits(attempts, PAUSES=(0.0,) * 6)  # a busy machine adds failures of its own
    source, state, said, shown = tmp_path / "source", tmp_path / "state", [], []
    source.mkdir()
    written(source / "1.json", [*PAIR[::-1], THIRD[1]])
    frame = spark.readStream.schema("process string, seq long, event string, origin string, counter long")
    state.mkdir()
    (obstacle := state / ".unfinished").touch()

    def note(text: str) -> None:
        said.append(text)
        if text.startswith("Trying again") and obstacle.is_file():
            obstacle.unlink()

    watching_it = partial(watch, frame.json(str(source)), state=state, engine="local", progress=note)
    first = watching_it(until_quiet=0.1)
    written(source / ".2.json", [THIRD[0], THIRD[2]])
    (source / ".2.json").rename(source / "2.json")
    second = watching_it(on_finding=shown.append, stop=lambda: bool(shown))

    assert said[0].startswith("Trying again")
    assert (first.events, second.events, second.counts) == (7, 9, {"causal-order": 1})
    assert [(finding.process, finding.message) for finding in shown] == [("c", "b:1")]
    with pytest.raises(InputUnusable, match="a stream needs state="):
        watch(frame.json(str(source)))
    with pytest.raises(InputUnusable, match="no stream"):
        watch(spark.range(1), state=state)
    assert not spark.streams.active


class Batch(list):
    def toLocalIterator(self) -> list[tuple[str, str, bytes | None]]:
        return [("", stream.LINES, line) for line in self]


@pytest.mark.parametrize("kept", [0, 3, 100])
def test_a_batch_that_a_kill_cut_short_is_completed_with_its_first_bytes(tmp_path: Path, kept: int) -> None:
    (tmp_path / stream.TRACE).mkdir()
    file = tmp_path / stream.TRACE / "stream.jsonl"
    stream.append(tmp_path, Batch([b"first", None]), 0)
    stream.append(tmp_path, Batch([b"one", b"{\r\n two\n}\n"]), 1)
    whole = file.read_bytes()
    file.write_bytes(whole[: 6 + kept])

    stream.append(tmp_path, Batch([b"{\r\n two\n}\n", b"one"]), 1)

    assert file.read_bytes() == whole == b"first\none\n{   two }\n"
    assert len(list(tmp_path.glob(".*"))) == 1


def test_a_copy_beyond_its_retention_loses_only_the_oldest_rows_that_were_read(tmp_path: Path, limits) -> None:
    limits(stream, SEGMENT_BYTES=100)
    (trace := tmp_path / stream.TRACE).mkdir()
    offsets = ""
    read = b""
    for number in range(30):
        row = {"process": "a", "seq": number + 1, "event": "broadcast", "origin": "a", "counter": number + 1}
        stream.append(tmp_path, Batch([json.dumps(row).encode()]), number)
        if number % 10 == 9:
            lines, offsets = follow.poll(trace, offsets)
            read += b"".join(each.data for each in lines)
        stream.trim(tmp_path, offsets, 500)

    assert sorted(json.loads(line)["seq"] for line in read.splitlines()) == list(range(1, 31))
    assert 300 < sum(file.stat().st_size for file in trace.iterdir()) <= 500
    assert (tmp_path / stream.TRIMMED).exists()
