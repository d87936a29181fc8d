"""The tail of a journal: killed at any instruction, stopped with its machine, damaged, lost, and without room."""

from __future__ import annotations

import errno
import os
import random
import re
import resource
import struct
import sys
import zlib
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from itertools import count, pairwise
from pathlib import Path
from time import sleep
from types import FrameType
from typing import TYPE_CHECKING, Any, NamedTuple
from unittest import mock

import msgspec
import pytest

from causalcast import JournalError
from causalcast.runtime.journal import database as journal_file
from causalcast.runtime.journal import journal as journal_module
from causalcast.runtime.journal import tail as tail_module
from causalcast.runtime.journal import volume as volume_module
from causalcast.runtime.journal import writer as journal_writer
from causalcast.runtime.journal.disk import steps_of
from causalcast.runtime.journal.inputs import AnyInput, BroadcastInput, Taken
from causalcast.runtime.journal.journal import Durability, Journal, JournalOwner
from causalcast.runtime.limits import TAIL_BYTES
from tests.runtime.internals import file_of, mover, sqlite_of, volume_word, writer_of

if TYPE_CHECKING:
    from _typeshed import TraceFunction

OWNER = JournalOwner("default", "ann", ("ann", "bob"), "tcb", 1 << 24)
SMALL = 512
"""Bytes of a tail that is soon full."""


@pytest.fixture
def _small(limits) -> None:
    limits(TAIL_BYTES=SMALL)
    limits(journal_writer, KEPT_BYTES=5 * SMALL)


class Stepped:
    """In place of a journal's threads: their jobs run when a test says so, or when the journal closes."""

    def __init__(self, _name: str) -> None:
        self.jobs: deque[tuple[Callable[[], object], Future[None]]] = deque()

    def submit(self, job: Callable[[], object]) -> Future[None]:
        self.jobs.append((job, Future()))
        return self.jobs[-1][1]

    def step(self) -> None:
        if self.jobs:
            job, done = self.jobs.popleft()
            for _ in steps_of(job):
                pass
            done.set_result(None)

    def stop(self) -> None:
        while self.jobs:
            self.step()


@pytest.fixture
def _stepped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal_writer, "DiskWorker", Stepped)


@pytest.fixture(params=["mapped", "written"])
def _each_volume(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_module, "overwrites_in_place", lambda _: request.param == "mapped")


@pytest.fixture
def _mapped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_module, "overwrites_in_place", lambda _: True)


def first_volume(path: Path) -> tuple[tail_module.Tail, volume_module.Volume]:
    file = tail_module.Tail(path, 5, 0)
    volume = file.reserve(0)
    file.begin(volume)
    return file, volume


def use_again(file: tail_module.Tail, volume: volume_module.Volume) -> None:
    file.end(volume)
    file.recycle(volume)
    file.begin(volume)


def entries_in(path: Path, after: int = 0) -> list[bytes | int]:
    return [entry for volume in tail_module.read(path, 5, after) for entry in volume.entries]


def tail_of(path: Path) -> Path:
    return path.with_name(f"{path.name}-tail")


def open_at(path: Path, durability: Durability = "interval") -> Journal:
    return Journal(path, OWNER, durability)


def files(folder: Path) -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in folder.iterdir()}


def put(folder: Path, contents: dict[str, bytes]) -> Path:
    folder.mkdir()
    for name, data in contents.items():
        (folder / name).write_bytes(data)
    return folder / "j"


class Kept(NamedTuple):
    """What a journal gives back."""

    log: tuple[AnyInput, ...]

    def and_then(self, *entries: AnyInput) -> Kept:
        return Kept((*self.log, *entries))


def kept(journal: Journal) -> Kept:
    """A snapshot of these tests is the inputs before it, so it makes no difference whether it was written yet."""
    before = msgspec.msgpack.decode(journal.state, type=list[BroadcastInput | Taken]) if journal.state else []
    return Kept((*before, *journal.log))


class Model:
    """A journal that is used at random, and what must be in it."""

    def __init__(self, path: Path, seed: int, durability: Durability = "interval") -> None:
        self.path = path
        self.draw = random.Random(seed)
        self.durability = durability
        self.journal = open_at(path, durability)
        self.before = self.after = kept(self.journal)
        """If it is killed now, one of these is there."""
        self.number = 0

    def input(self) -> BroadcastInput:
        self.number += 1
        return BroadcastInput(self.draw.randbytes(self.draw.choice((0, 3, 8, 40, 41, 130, 700))), "", self.number)

    def step(self) -> None:
        steps: list[Callable[[], None]] = [self.commit, self.write_ahead, self.take, self.take, self.take, self.secure]
        self.draw.choice([*steps, *steps, *steps, self.move, self.move, self.replace, self.reopen])()

    def do(self, after: Kept, act: Callable[[], object]) -> None:
        self.after = after
        act()
        self.before = after

    def commit(self) -> None:
        entries = [self.input() for _ in range(self.draw.randrange(1, 4))]
        for entry in entries:
            self.journal.append(entry)
        self.do(self.before.and_then(*entries), self.journal.commit)

    def write_ahead(self) -> None:
        entry = self.input()
        self.do(self.before.and_then(entry), lambda: self.journal.write_ahead(entry))

    def take(self) -> None:
        self.number += 1
        self.do(self.before.and_then(Taken(self.number)), lambda: self.journal.take(self.number))

    def secure(self) -> None:
        self.do(self.before, self.journal.secure)

    def replace(self) -> None:
        self.do(self.before, lambda: self.journal.replace(msgspec.msgpack.encode(self.before.log)))

    def move(self) -> None:
        self.do(self.before, mover(self.journal).step)

    def reopen(self) -> None:
        self.do(self.before, self.journal.close)
        assert not tail_of(self.path).exists()
        self.do(self.before, self._open)
        assert kept(self.journal) == self.before

    def _open(self) -> None:
        self.journal = open_at(self.path, self.durability)


@pytest.mark.sampled(5)
@pytest.mark.usefixtures("_small", "_quick", "_stepped", "_each_volume")
@pytest.mark.parametrize("seed", range(20))
def test_what_is_written_is_read_again(tmp_path: Path, seed: int) -> None:
    model = Model(tmp_path / "j", seed, "every-message" if seed % 2 else "interval")
    for _ in range(60):
        model.step()
    left = files(tmp_path)
    model.reopen()
    model.journal.close()
    assert files(tmp_path).keys() == {"j"}
    # A kill, instead of the end.
    again = open_at(put(tmp_path / "killed", left))
    assert kept(again) == model.before
    again.close()


@pytest.mark.usefixtures("_small", "_quick", "_stepped", "_each_volume")
def test_a_kill_at_any_instruction_leaves_all_that_was_written(tmp_path: Path) -> None:
    """Before every instruction of the interpreter in the writer: what is on the disk then."""
    folder = tmp_path / "lives"
    folder.mkdir()
    found: dict[tuple[tuple[str, bytes], ...], set[Kept]] = {}
    writers = {each.__file__ for each in (tail_module, volume_module, journal_module, journal_file, journal_writer)}
    model: Model | None = None

    def trace(frame: FrameType, event: str, _: object) -> object:
        if frame.f_code.co_filename not in writers:
            return None
        frame.f_trace_opcodes = True
        if event == "opcode":
            state = tuple(sorted(files(folder).items()))
            nothing = Kept(())
            found.setdefault(state, set()).update((model.before, model.after) if model else (nothing,))
        return trace

    sys.settrace(trace)
    try:
        model = Model(folder / "j", 5)
        for _ in range(25):
            model.step()
        for act in (
            model.replace,
            model.commit,
            model.move,
            model.move,
            model.commit,
            model.take,
            model.reopen,
            model.take,
            model.reopen,
        ):
            act()
        model.journal.close()
    finally:
        sys.settrace(None)
    assert len(found) > 80
    for number, (state, expected) in enumerate(found.items()):
        path = put(tmp_path / str(number), dict(state))
        first = open_at(path)
        # One moment may be before one step and after another.
        assert kept(first) in expected
        second = open_at(put(tmp_path / f"{number} again", files(path.parent)))
        assert kept(second) == kept(first)
        assert second.generation == first.generation + 1
        second.close()
        first.close()


class Interruption:
    """Out of memory before one instruction of what is done inside `with`, of a tail's `take` and `put`."""

    def __init__(self, instruction: int, look: Callable[[], object] = lambda: None) -> None:
        """`look` is called before each of their instructions."""
        self.left = instruction
        self._look = look

    def __enter__(self) -> None:
        sys.settrace(self._trace)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> bool:
        sys.settrace(None)
        return kind is MemoryError

    def _trace(self, frame: FrameType, event: str, _: Any) -> TraceFunction | None:
        if frame.f_code.co_filename != volume_module.__file__ or frame.f_code.co_name not in {"take", "put", "_append"}:
            return None
        frame.f_trace_opcodes = True
        if event == "opcode":
            self.left -= 1
            self._look()
            if not self.left:
                raise MemoryError
        return self._trace


@pytest.mark.usefixtures("_small", "_quick", "_stepped", "_mapped")
def test_an_exception_at_any_instruction_of_a_body_leaves_the_tail_usable(tmp_path: Path) -> None:
    """Takes come behind it, and they are one word each: what the body left there must not be read as records."""
    left = set()
    for instruction in count(1):
        path = tmp_path / str(instruction)
        file, tail = first_volume(path)
        assert tail.put(b"first")
        interruption = Interruption(instruction)
        with interruption:
            tail.put(b"\xff" * 100)
        interrupted = interruption.left <= 0
        for time in range(1, 4):
            assert tail.take(time)
        assert tail.put(b"x")
        for time in range(4, 9):
            assert tail.take(time)
        found = entries_in(path)
        has_body = found[1] == b"\xff" * 100
        assert has_body or interrupted
        assert found == [b"first", *([b"\xff" * 100] if has_body else []), 1, 2, 3, b"x", 4, 5, 6, 7, 8]
        use_again(file, tail)
        for time in range(20):
            assert tail.take(time)
        assert entries_in(path, 1) == list(range(20))
        file.close()
        left.add((has_body, interrupted))
        if not interrupted:
            break
    assert left == {(False, True), (True, True), (True, False)}
    assert instruction > 50


@pytest.mark.usefixtures("_small", "_quick", "_stepped")
@pytest.mark.parametrize("entry", [b"\xff" * 100, 9], ids=["body", "take"])
def test_an_exception_at_any_instruction_of_a_written_record_leaves_the_tail_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, entry: bytes | int
) -> None:
    monkeypatch.setattr(volume_module, "overwrites_in_place", lambda _: False)
    for instruction in count(1):
        path = tmp_path / str(instruction)
        file, first = first_volume(path)
        assert first.put(b"first")
        interruption = Interruption(instruction)
        with interruption:
            first.take(entry) if isinstance(entry, int) else first.put(entry)
        if not first.put(b"x"):
            file.end(first)
            file.begin(second := file.reserve(0))
            assert second.put(b"x")
        assert entries_in(path) in ([b"first", entry, b"x"], *[[b"first", b"x"]] * (interruption.left <= 0))
        latest = file.number
        file.recycle(first)
        if latest == 1:
            file.end(first)
        else:
            file.end(second)
            file.recycle(second)
        file.begin(first)
        assert all(map(first.take, range(20)))
        assert entries_in(path, latest) == list(range(20))
        file.close()
        if interruption.left > 0:
            break
    assert instruction > 50


@pytest.mark.usefixtures("_small", "_quick", "_stepped", "_mapped")
def test_a_kill_after_an_exception_at_any_instruction_leaves_all_that_was_written(tmp_path: Path) -> None:
    seen: set[bytes] = set()
    for instruction in count(1):
        path = tmp_path / str(instruction)
        file, tail = first_volume(path)
        assert tail.put(b"first")
        interruption = Interruption(instruction, lambda path=path: seen.add(path.read_bytes()))
        with interruption:
            tail.take(1)
        with interruption:
            tail.put(b"second")
        seen.add(path.read_bytes())
        file.close()
        if interruption.left > 0:
            break
        again = tmp_path / f"{instruction} again"
        file, tail = first_volume(again)
        assert tail.put(b"first")
        with Interruption(instruction):
            tail.take(1)
        use_again(file, tail)
        for time in range(2, 8):
            assert tail.take(time)
            assert entries_in(again, 1) == list(range(2, time + 1))
        file.close()
    found = set()
    for number, data in enumerate(seen):
        path = tmp_path / f"seen {number}"
        path.write_bytes(data)
        found.add(tuple(entries_in(path)))
    assert found == {(b"first", *rest) for rest in ((), (1,), (b"second",), (1, b"second"))}


@pytest.mark.usefixtures("_quick", "_stepped")
def test_a_machine_that_stops_loses_nothing_that_was_secured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits
) -> None:
    """Of what was stored later any part may be on the disk."""
    limits(TAIL_BYTES=2**11)
    path = tmp_path / "lives" / "j"
    path.parent.mkdir()
    draw = random.Random(2)
    journal = open_at(path, "every-message")
    entries: list[AnyInput] = [BroadcastInput(draw.randbytes(draw.randrange(60)), "", number) for number in range(300)]
    for number, entry in enumerate(entries):
        if draw.random() < 0.5:
            journal.append(entry)
        else:
            entries[number] = Taken(number + 1)
            journal.take(number + 1)
        if number == 150:
            assert journal.secure()
            secured = files(path.parent)
    assert journal.commit()
    later = files(path.parent)
    words = [
        (one, other)
        for one, other in zip(
            _sectors(secured["j-tail"].ljust(len(later["j-tail"]), b"\0")), _sectors(later["j-tail"]), strict=True
        )
    ]
    monkeypatch.setattr(tail_module, "boot_id", lambda: 1)
    lengths = set()
    for number in range(100):
        share = draw.choice((0.0, 0.1, 0.5, 0.9, 0.99, 1.0))
        mixed = b"".join(other if draw.random() < share else one for one, other in words)
        again = open_at(put(tmp_path / str(number), later | {"j-tail": mixed}))
        assert len(again.log) >= 151
        assert again.log == entries[: len(again.log)]
        lengths.add(len(again.log))
        again.close()
    assert len(lengths) > 3
    journal.close()


def _sectors(data: bytes) -> list[bytes]:
    return [data[place : place + 512] for place in range(0, len(data), 512)]


@pytest.mark.usefixtures("_small", "_quick", "_stepped")
def test_damage_in_the_tail_is_refused_or_an_earlier_end(tmp_path: Path) -> None:
    path = tmp_path / "lives" / "j"
    path.parent.mkdir()
    journal = open_at(path)
    draw = random.Random(3)
    for number in range(9):
        journal.write_ahead(BroadcastInput(draw.randbytes(20), "", number))
    journal.take(100)
    expected, left = kept(journal_again(tmp_path, "good", files(path.parent))), files(path.parent)
    assert len(expected.log) == 10
    words: list[str] = []
    for number in range(150):
        bad = bytearray(left["j-tail"])
        place = draw.randrange(SMALL - 8)
        size = draw.choice((1, 8))
        bad[place : place + size] = draw.randbytes(size)
        folder = tmp_path / str(number)
        damaged = put(folder, left | {"j-tail": bytes(bad)})
        before = files(folder)
        try:
            again = open_at(damaged)
        except JournalError as error:
            words.append(str(error))
            assert files(folder)["j-tail"] == before["j-tail"]
        else:
            # The time of a take at the end is all that nothing covers.
            assert [entry for entry in again.log if not isinstance(entry, Taken)] == list(
                expected.log[: min(9, len(again.log))]
            )
            again.close()
    assert len(words) > 70
    assert all("left as it is" in each for each in words)
    journal.close()


def journal_again(folder: Path, name: str, left: dict[str, bytes]) -> Journal:
    journal = open_at(put(folder / name, left))
    journal.close()
    return journal


@pytest.mark.usefixtures("_stepped")
def test_what_is_no_tail_of_this_journal_is_refused(tmp_path: Path) -> None:
    """Another's, half of one, other bytes, none where there was one, one that is ahead; and one without its journal."""
    for name in ("mine", "other"):
        (tmp_path / name).mkdir()
    journals = [open_at(tmp_path / name / "j") for name in ("mine", "other")]
    for journal in journals:
        journal.write_ahead(BroadcastInput(b"1", "", 1))
    begun, other = (files(tmp_path / name) for name in ("mine", "other"))
    journals[0].replace(b"state")
    mover(journals[0]).step()
    journals[0].write_ahead(BroadcastInput(b"2", "", 1))
    mine = files(tmp_path / "mine")
    for journal in journals:
        journal.close()
    without = {name: data for name, data in mine.items() if name != "j-tail"}
    cases = {
        "belongs to another journal": mine | {"j-tail": other["j-tail"]},
        "is not the tail file of a journal": mine | {"j-tail": b"something else"},
        "is not the tail file of a journal$": mine | {"j-tail": b""},
        "is damaged: its end is missing": mine | {"j-tail": mine["j-tail"][:56]},
        "is missing, and with it the end": without,
        "is damaged: 1 is missing": begun | {"j-tail": mine["j-tail"]},
        "j-tail is there without .*: the journal is lost in part": {"j-tail": mine["j-tail"]},
    }
    for number, (words, left) in enumerate(cases.items()):
        path = put(tmp_path / str(number), left)
        with pytest.raises(JournalError, match=words.rstrip("$")):
            open_at(path)
        assert {name: data for name, data in files(path.parent).items() if name.endswith("tail")} == {
            name: data for name, data in left.items() if name.endswith("tail")
        }


def test_a_tail_that_was_moved_already_is_not_read_twice(tmp_path: Path) -> None:
    (tmp_path / "lives").mkdir()
    path = tmp_path / "lives" / "j"
    journal = open_at(path)
    journal.write_ahead(BroadcastInput(b"1", "", 1))
    old = tail_of(path).read_bytes()
    journal.close()
    tail_of(path).write_bytes(old)
    for _ in range(2):
        again = open_at(path)
        assert kept(again) == Kept((BroadcastInput(b"1", "", 1),))
        again.close()


def test_a_disk_without_room_for_a_tail_is_found_at_once(tmp_path: Path) -> None:
    path = tmp_path / "j"
    journal = open_at(path)
    journal.write_ahead(BroadcastInput(b"1", "", 1))
    journal.close()
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (TAIL_BYTES // 2, hard))
    try:
        with pytest.raises(JournalError, match="cannot be read: File too large"):
            open_at(path)
        assert not tail_of(path).exists()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert [each.name for each in tmp_path.iterdir()] == ["j"]
    again = open_at(path)
    assert kept(again) == Kept((BroadcastInput(b"1", "", 1),))
    # No sparse file: every block is there.
    assert tail_of(path).stat().st_blocks * 512 >= TAIL_BYTES
    again.close()


@pytest.mark.usefixtures("_small", "_quick", "_stepped")
@pytest.mark.parametrize("snapshots", [False, True])
def test_the_tail_stays_bounded_and_inputs_move_only_without_snapshots(tmp_path, snapshots):
    journal, moved = open_at(tmp_path / "j"), 0
    for number in range(1, 1000):
        journal.write_ahead(BroadcastInput(bytes(100), "", number))
        if snapshots and not number % 10:
            assert journal.replace(b"state")
        mover(journal).stop()
        moved += sqlite_of(file_of(journal)).execute("SELECT count(*) FROM log").fetchone()[0]
    assert tail_of(journal.path).stat().st_size <= 16 * SMALL
    assert bool(moved) != snapshots
    journal.close()


@pytest.mark.usefixtures("_small", "_quick", "_stepped")
@pytest.mark.usefixtures("_mapped")
def test_a_tail_that_cannot_grow_goes_on_in_the_space_it_has(tmp_path):
    journal = open_at(tmp_path / "j")
    entries = [BroadcastInput(bytes(50), "", number) for number in range(100)]
    with mock.patch("os.pwrite", side_effect=OSError(errno.ENOSPC, "No space left on device")):
        for entry in entries:
            journal.append(entry)
            if not journal.commit():
                mover(journal).stop()
                assert journal.commit()
    assert journal_again(tmp_path, "killed", files(tmp_path)).log == entries
    journal.close()


@pytest.mark.usefixtures("_small")
def test_a_full_disk_is_noticed_when_the_tail_is_full(tmp_path: Path) -> None:
    path = tmp_path / "j"
    journal = open_at(path)
    sqlite_of(file_of(journal)).execute("PRAGMA max_page_count = 1")
    error: JournalError | None = None
    written: list[AnyInput] = []
    entry = BroadcastInput(bytes(130), "", 0)
    while error is None:
        try:
            journal.write_ahead(entry)
            written.append(entry)
            sleep(0.001)
        except JournalError as refused:
            error = refused
    assert "free some space on its disk" in str(error)
    taken = [journal.take(time_ns) for time_ns in range(1, 100)]
    assert not taken[-1]
    assert all(one >= other for one, other in pairwise(taken))
    assert not journal.commit()
    assert not journal.replace(bytes(10**6))
    sqlite_of(file_of(journal)).execute("PRAGMA max_page_count = 1000000")
    while writer_of(journal).failure:
        sleep(0.01)
    assert journal.secure()
    journal.close()
    again = open_at(path)
    assert again.log == [*written, *(Taken(time_ns) for time_ns in range(1, 100))]
    again.close()


@pytest.mark.usefixtures("_small", "_quick", "_stepped")
@pytest.mark.parametrize("seed", range(5))
def test_a_journal_that_moved_to_another_machine_is_whole(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = Model(tmp_path / "j", seed)
    for act in [model.step] * 30 + [model.take] * 100:
        act()
    left = files(tmp_path)
    model.journal.close()
    monkeypatch.setattr(tail_module, "boot_id", lambda: 1)
    assert kept(journal_again(tmp_path, "moved", left)) == model.before


@pytest.mark.parametrize("stale", [False, True])
def test_a_moved_tail_of_the_first_release_keeps_its_last_takes(tmp_path: Path, stale: bool) -> None:
    """But not those in a sector that a loss of power left from the volume before."""
    fields = struct.pack("=8sQQ", b"cctail 1", 5, 1)
    header = fields + struct.pack("=QQ", zlib.crc32(fields), volume_word(5, 1))
    first, second = list(range(10**18, 10**18 + 59)), [10**18 + (-99 if stale else 99)] * 9
    takes = b"".join(struct.pack("=Q", 1 << 63 | each) for each in first + second)
    (tmp_path / "tail").write_bytes((header + takes).ljust(4096, b"\0"))
    assert entries_in(tmp_path / "tail") == (first if stale else first + second)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux caches a file in units as large as its writes")
@pytest.mark.usefixtures("_mapped")
def test_no_write_or_read_ahead_brings_an_extent_back_into_the_cache_in_large_units(tmp_path: Path) -> None:
    tail = tail_module.Tail(tmp_path / "tail", 1, 0)
    with mock.patch("os.pwrite", wraps=os.pwrite) as pwrite:
        volume = tail.reserve(0)
        tail.begin(volume)
        assert volume.put(b"x" * 500_000)
        tail.end(volume)
        tail.recycle(volume)
    with open("/proc/self/smaps", encoding="utf-8") as maps:
        flags = re.findall(rf"(?s){re.escape(str(tmp_path))}/tail\n.*?VmFlags:([^\n]*)", maps.read())
    tail.close()
    assert 0 < max(len(call.args[1]) for call in pwrite.call_args_list) <= 16 * 1024
    assert flags
    assert all("rr" in each.split() for each in flags)
