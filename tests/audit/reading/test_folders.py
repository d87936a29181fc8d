"""Every file in a folder is read or accounted for, and a rotated log is one log, for `audit` and for `watch`."""

import gzip
import itertools
import json
import os
import sys
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit.broadcasts.live import follow, watcher
from causalcast.audit.errors import InputUnusable
from tests.audit.local import run_audit
from tests.audit.logs import PAIR, log
from tests.audit.reading.files import THIRD, parquet, read
from tests.audit.reading.writers import json_lines, outcome, sheet, trace
from tests.effort import examples
from tests.trace.inputs import write

SUSPECT: dict[str, str | bytes] = {
    "tokyo.log": json_lines(THIRD),
    "tokyo.out": "starting\n" + json_lines(THIRD),
    "docker-json.log": json_lines([{"log": json.dumps(row)} for row in THIRD]),
    "printed.out": "\n".join(map(str, THIRD)),
    "logfmt.log.1": "process=c seq=1 event=deliver origin=b counter=1\n",
    "blanks.csv": "process seq event origin counter\nc 1 deliver b 1\n",
    "tokyo.txt": sheet(THIRD),
    "tokyo.log.gz": gzip.compress(json_lines(THIRD).encode()),
    "tokyo": parquet(THIRD),
    "_tokyo.jsonl": json_lines(THIRD),
    "tokyo.jsonl.zip": b"PK\x03\x04",
    "tokyo.jsonl": "",
    "tokyo.ndjson": "\r\n",
    "tokyo.json": "[]",
    "tokyo.csv": sheet([]),
    "cleared.csv": "process;seq;event\r\n" + ";;\r\n" * 5000,
    "spaced.json": "[ ]",
    "tokyo.jsonl.gz": gzip.compress(b""),
}
HARMLESS = {
    "notes.txt": "the run of Monday",
    "README.md": "Each row has process, seq and event (broadcast or deliver).",
    "server.log": "process 7 started\ncannot deliver event 3\n",
    "cpu.csv": "time,load\n1,0.5\n",
    "config.json": '{\n "nodes": 2\n}',
    "ab.jsonl.bak": json_lines(THIRD),
    "part-00001.json": "",
    ".git/c.jsonl": json_lines(THIRD),
}


@pytest.mark.parametrize("name", [*SUSPECT, *HARMLESS])
def test_a_file_that_is_not_read_is_named(name: str, tmp_path: Path) -> None:
    write(tmp_path / "ab.jsonl", json_lines(PAIR))
    (tmp_path / name).parent.mkdir(exist_ok=True)
    write(tmp_path / name, (SUSPECT | HARMLESS)[name])

    result = run_audit([tmp_path])

    assert result.counts == ({"absent-log": 1} if name in SUSPECT else {})
    assert name.partition("/")[0] in (result.findings[0].detail if name in SUSPECT else " ".join(result.notes))


def test_a_file_that_is_named_is_read_whatever_its_name(tmp_path: Path) -> None:
    write(tmp_path / "ab.jsonl", json_lines(PAIR))

    assert run_audit([tmp_path, write(tmp_path / "c.log", sheet(THIRD))]).counts == {"causal-order": 1}


@pytest.mark.skipif(sys.platform != "linux", reason="other systems allow no such name")
def test_a_name_that_is_not_utf8_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InputUnusable, match="rename the file"):
        run_audit([write(tmp_path / "\udce9.jsonl", json_lines(PAIR))], out=tmp_path / "out")


def test_the_output_of_an_earlier_audit_is_no_trace(tmp_path: Path) -> None:
    write(tmp_path / "ab.jsonl", json_lines(PAIR))
    run_audit([tmp_path], out=tmp_path / "monday")

    assert run_audit([tmp_path], out=tmp_path / "tuesday").verdict == "pass"


def test_logs_in_the_output_folder_are_judged(tmp_path: Path) -> None:
    write(tmp_path / "ab.jsonl", json_lines(PAIR))
    (out := tmp_path / "tokyo").mkdir()
    write(out / "c.jsonl", json_lines(THIRD))
    write(out / ".metrics.parquet.tmp", "left by a killed audit")

    for _ in range(2):
        result = run_audit([tmp_path], out=out)
        assert result.counts == {"causal-order": 1}
        assert "not read" not in " ".join(result.notes)


def test_a_trace_that_a_second_run_has_set_aside_is_no_rotation(tmp_path: Path) -> None:
    write(tmp_path / "ab.jsonl.1", json_lines(log("a", "deliver b:1", "broadcast a:1")))
    write(tmp_path / "ab.jsonl", json_lines(PAIR))

    result = run_audit([tmp_path])

    assert (result.verdict, result.events) == ("inconclusive", len(PAIR))
    assert "earlier run do not fit together" in result.doubts[0]
    assert [lines.data.decode() for lines in follow.poll(tmp_path, "")[0]] == [json_lines(PAIR)]


def write_runs(folder: Path, *runs: list) -> None:
    """Write a file for each process and run, as members do that restart without a journal."""
    for number, rows in enumerate(runs, start=1):
        for process in {row["process"] for row in rows}:
            name = f"{process}.jsonl" if number == len(runs) else f"{process}.jsonl.{number}"
            os.utime(
                write(folder / name, json_lines([row for row in rows if row["process"] == process])), (number,) * 2
            )


@pytest.mark.parametrize("faulty", [None, 0, 1, 2])
def test_a_misorder_fails_the_audit_in_whichever_run_it_is(faulty: int | None, tmp_path: Path) -> None:
    healthy = [*PAIR, *log("c", "deliver a:1", "deliver b:1", "deliver a:2")]
    write_runs(tmp_path, *([*PAIR, *THIRD] if number == faulty else healthy for number in range(3)))

    result = run_audit([tmp_path], out=tmp_path / "out")

    assert (result.verdict, result.counts) == (("pass", {}) if faulty is None else ("fail", {"causal-order": 1}))
    assert pq.read_table(tmp_path / "out" / "findings.parquet").num_rows == (faulty is not None)
    assert ["earlier run" in each.detail for each in result.findings] == ([] if faulty is None else [faulty < 2])


def test_an_earlier_run_may_have_been_killed_or_have_done_nothing(tmp_path: Path) -> None:
    killed = [*log("a", "broadcast a:1", "broadcast a:2"), *log("b", "deliver a:1")]
    write_runs(tmp_path, [*log("a", "join"), *log("b", "join")], killed, PAIR)

    assert run_audit([tmp_path]).verdict == "pass"


class Rotated:
    """A log under logrotate. Its files get times a second apart."""

    def __init__(self, folder: Path, *, dated: bool = False) -> None:
        self.path = write(folder / "all.jsonl", "")
        self.dated = dated
        self.old: list[Path] = []

    def append(self, data: bytes) -> None:
        with self.path.open("ab") as file:
            file.write(data)

    def rotate(self, how: str) -> None:
        data, count = self.path.read_bytes(), len(self.old)
        for index, path in enumerate(() if self.dated else self.old):
            self.old[index] = path.rename(
                path.with_name(path.name.replace(f".{count - index}", f".{count - index + 1}"))
            )
        name = f"all.jsonl-202401{count + 10}" if self.dated else "all.jsonl.1"
        if how == "rename":
            kept = self.path.rename(self.path.with_name(name))
        elif how == "compress":
            kept = write(self.path.with_name(f"{name}.gz"), gzip.compress(data))
        else:
            kept = write(self.path.with_name(name), data)
        os.utime(kept, (count, count))
        self.old.append(kept)
        self.path.write_bytes(bytes(len(data)) if how == "truncate under a writer that does not append" else b"")


WAYS = ["rename", "compress", "truncate", "truncate under a writer that does not append"]
STEPS = st.tuples(st.integers(350, 700), st.booleans(), st.sampled_from([None, *WAYS]), st.booleans())


@settings(max_examples=examples(gate=12, full=60), deadline=None)
@given(steps=st.lists(STEPS, max_size=6), dated=st.booleans())
def test_a_rotated_log_is_one_log(
    tmp_path_factory: pytest.TempPathFactory, steps: list[tuple[int, bool, str | None, bool]], dated: bool
) -> None:
    rows, folder = trace(0), tmp_path_factory.mktemp("rotated")
    rest, rotated = json_lines(rows).encode(), Rotated(folder, dated=dated)
    offsets, followed = "", list[bytes]()

    for size, whole, how, polls in [*steps, (len(rest), True, None, True)]:
        end = (rest.find(b"\n", size) + 1 or len(rest)) if whole else size
        rotated.append(rest[:end])
        rest = rest[end:]
        if how is not None:
            rotated.rotate(how)
        if polls:
            lines, offsets = follow.poll(folder, offsets)
            followed += [line for each in lines for line in each.data.splitlines() if line]

    assert [json.loads(line) for line in followed] == rows
    assert (follow.unread(folder, offsets), follow.poll(folder, offsets)) == ([], ([], offsets))
    result, clean = outcome(folder), outcome(rows)
    assert (result.verdict, result.processes, result.findings) == (clean.verdict, clean.processes, clean.findings)


def test_a_line_may_be_cut_at_any_byte(tmp_path: Path) -> None:
    data = json_lines(PAIR[:2]).encode()
    for at in range(len(data)):
        write(tmp_path / "a.jsonl.1", data[:at])
        write(tmp_path / "a.jsonl", data[at:])

        lines, offsets = follow.poll(tmp_path, "")

        assert read(tmp_path) == (2, []), at
        assert b"".join(each.data for each in lines).split() == data.split() or follow.unread(tmp_path, offsets), at


@pytest.mark.parametrize("polls", [False, True])
def test_a_rotated_file_may_hold_no_whole_row(tmp_path: Path, polls: bool) -> None:
    data = json_lines(PAIR).encode()
    ends = [at for at, byte in enumerate(data) if byte == ord("\n")]
    for first, second in itertools.product(*((end - 20, end, end + 1, end + 2) for end in ends[1:3])):
        if b"\n" not in data[first:second]:
            continue
        (folder := tmp_path / f"{first}-{second}").mkdir()
        rotated, offsets, followed = Rotated(folder), "", list[bytes]()
        for part in (data[:first], data[first:second], data[second:]):
            rotated.append(part)
            rotated.rotate("rename")
            if polls or len(rotated.old) == 3:
                lines, offsets = follow.poll(folder, offsets)
                followed += [line for each in lines for line in each.data.splitlines() if line]

        assert followed == data.splitlines(), (first, second)
        assert (follow.unread(folder, offsets), follow.poll(folder, offsets)) == ([], ([], offsets))


def test_watch_and_later_audits_go_on_through_rotations(tmp_path: Path, limits) -> None:
    limits(watcher, PERIOD=0.0)
    (tmp_path / "run").mkdir()
    rotated, rows = Rotated(tmp_path / "run"), [PAIR[at] for at in (0, 3, 4, 1, 2, 5)]

    for count, how in zip((2, 4, 6), WAYS, strict=False):
        rotated.append(json_lines(rows[count - 2 : count]).encode())
        assert run_audit([tmp_path / "run"], out=tmp_path / "out").events == count
        rotated.rotate(how)
        progress = watcher.FolderWatcher(tmp_path / "run", engine="local").run(lambda _: None, lambda quiet: quiet > 0)
        assert (progress.events, progress.needs_batch) == (count, [])


def test_a_file_that_is_written_anew_is_left_to_the_batch_audit(tmp_path: Path) -> None:
    write(tmp_path / "a.jsonl", json_lines(PAIR[:3]))
    _, offsets = follow.poll(tmp_path, "")
    write(tmp_path / "a.jsonl", json_lines([PAIR[0], *THIRD]))

    lines, offsets = follow.poll(tmp_path, offsets)

    assert (lines, len(follow.unread(tmp_path, offsets))) == ([], 1)
