"""New lines of the traces, or the mapped logs, in a folder, while others write and rotate them.

A file is known by its first row, not by its name or inode. So its offset stays with its content when it is renamed,
copied or compressed, and a file that was truncated is a new one.
"""

import contextlib
import zlib
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.files import examine, find_logs, header_of, identity_of
from causalcast.audit.reading import rotation, storage, text
from causalcast.audit.reading.csv_rows import CsvHeader
from causalcast.audit.reading.formats import HEAD, TRACE_NAME, File, Sniffed, head_of, sniff
from causalcast.audit.reading.json_rows import parsed
from causalcast.audit.reading.sources import find_inputs, is_leftover
from causalcast.audit.reading.values import FileRefused
from causalcast.support.decoding import is_plain

BYTES_PER_STEP: Final = 8 * 2**20
"""About the most bytes of one file in one step. This and the number of files bound the memory of a step."""
_CHECKED: Final = 256
"""Bytes before an offset that must be unchanged for a file to be read on."""


class Lines(NamedTuple):
    """Whole lines of a file, and the number of its lines before them."""

    path: str
    data: bytes
    before: int
    header: CsvHeader | None
    """The header, if the file is a mapped log in CSV."""
    behind: bool
    """Whether the file has more than this step took."""


class _Position(msgspec.Struct, array_like=True):
    """How far a file was read. `checksum` is the CRC-32 of up to `_CHECKED` bytes before `offset`."""

    log: str
    offset: int = 0
    lines: int = 0
    checksum: int = 0


class _Offsets(msgspec.Struct):
    """How far all files were read. Callers keep this as JSON text."""

    positions: dict[str, _Position] = {}
    """The position in each file, by the file's `_identity`."""
    done: dict[str, storage.Look] = {}
    """Files that were read to their end, as they looked then."""


def poll(folder: Path, offsets: str, mapping: LogMapping | None = None) -> tuple[list[Lines], str]:
    """Return the whole lines that are new since `offsets` (empty at first), and the offsets behind them.

    A line without its end waits. So does a file that cannot be read now: it may be half compressed. See `unread`.

    Raises:
        InputUnusable: the folder cannot be listed.
    """
    state = _decoded(offsets)
    looks = {
        storage.canonical(entry.path): entry.look
        for entry in storage.listing(folder)
        if entry.look is not None
        and (TRACE_NAME.fullmatch(entry.path) if mapping is None else not is_leftover(entry.path))
        and not any(name.startswith((".", "_")) for name in entry.below)
    }
    state.done = {path: look for path, look in state.done.items() if looks.get(path) == look}
    logs: dict[str, list[File]] = {rotation.log_of(path): [] for path in looks if path not in state.done}
    for path, look in looks.items():
        if (log := logs.get(rotation.log_of(path))) is not None:
            with contextlib.suppress(InputUnusable):
                seen = sniff(path, look) if mapping is None else examine(mapping, storage.ListedFile(path, (), look))
                if _is_followed(seen, mapping):
                    log.append(seen.file)
    found: list[Lines] = []
    for files in logs.values():
        with contextlib.suppress(InputUnusable, FileRefused):
            _follow(files, state, found, mapping)
    return found, offsets if state == _decoded(offsets) else msgspec.json.encode(state).decode()


def finished_files(offsets: str) -> set[str]:
    """Return the files that were read to their ends."""
    return set(_decoded(offsets).done)


def unread(folder: Path, offsets: str) -> list[str]:
    """Return the reasons why a batch audit of the folder may see more, or less, than the lines up to `offsets`."""
    state = _decoded(offsets)
    try:
        inputs = find_inputs([folder])
    except InputUnusable as error:
        return [str(error)]
    behind = [file.path for file in inputs.files if not _was_read(file, state)]
    present = {rotation.log_of(file.path) for file in inputs.files}
    return [
        *(each.detail for each in inputs.unread if each.suspect),
        *(f"{path}: it has what was not read while watching" for path in (*inputs.imports, *behind)),
        *(f"{log}: it is gone" for log in sorted({at.log for at in state.positions.values()} - present)),
    ]


def was_lost(folder: Path, offsets: str, mapping: LogMapping | None = None) -> bool:
    """Return whether a file of which lines were read is gone from the folder, or no longer has them."""
    positions = _decoded(offsets).positions
    for file in (find_inputs([folder]) if mapping is None else find_logs(mapping, [folder])).files:
        with contextlib.suppress(InputUnusable, FileRefused):
            if file.form == "parquet":
                continue
            key = _identity(file, mapping)
            if key in positions and _behind(file, positions[key]):
                del positions[key]
    return bool(positions)


def _is_followed(seen: Sniffed, mapping: LogMapping | None) -> bool:
    if mapping is None:
        return seen.file.form == "lines" and not (seen.empty or seen.foreign)
    return seen.file.form in ("lines", "csv") and seen.events and seen.file.path != storage.canonical(mapping.name)


def _decoded(offsets: str) -> _Offsets:
    return msgspec.json.decode(offsets or "{}", type=_Offsets)


def _was_read(file: File, state: _Offsets) -> bool:
    if state.done.get(file.path) == file.look:
        return True
    with contextlib.suppress(InputUnusable, FileRefused):
        if file.headless and not head_of(file.path, file.compression).partition(b"\n")[2]:
            return True  # all of it belongs to the file before it
        position = state.positions.get(_identity(file)) if file.form == "lines" else None
        found = None if position is None else _behind(file, position)
        return found is not None and not found[1]
    return False


def _follow(files: list[File], state: _Offsets, found: list[Lines], mapping: LogMapping | None) -> None:
    """Read on in the files of one log, the oldest first. Append their new lines to `found`, and advance `state`."""
    keys = {file.path: _identity(file, mapping) for file in files if file.path not in state.done}
    if len(files) > 1:
        earlier = rotation.earlier_runs(files) if mapping is None else {}
        files = [file for file in files if file.path not in earlier]
        if any(file.path in keys and keys[file.path] not in state.positions for file in files):
            files = rotation.with_lines_joined(files)
            keys |= {file.path: _identity(file, mapping) for file in files if keys.get(file.path) == ""}
    for file in sorted(files, key=rotation.age):
        if not (key := keys.get(file.path)):
            continue
        at = state.positions.get(key, _Position(""))
        read = _behind(file, at)
        if _identity(file, mapping) != key:
            return  # it was rotated just now
        if read is None:
            continue
        checked, new, ended = read
        last = new[new.rfind(b"\n") + 1 :]
        completed = ended and last and _is_whole(file, last)
        taken = new if completed else new.removesuffix(last)
        if mapping is not None:
            taken = _without_open_parts(taken)
        data = taken + file.completion + b"\n" if completed else taken
        if file.headless and not at.offset:
            data = data[data.find(b"\n") :]
        if data:
            header = header_of(file, mapping) if mapping else None
            found.append(Lines(file.path, data, at.lines, header, behind=not ended))
        checksum = zlib.crc32((checked + taken[-_CHECKED:])[-_CHECKED:])
        log = rotation.log_of(file.path)
        state.positions[key] = _Position(log, at.offset + len(taken), at.lines + data.count(b"\n"), checksum)
        if not ended:
            return
        if len(taken) == len(new):
            state.done[file.path] = file.look


def _without_open_parts(lines: bytes) -> bytes:
    """Return lines without the last ones, if a container runtime has yet to write their rest."""
    end = len(lines)
    while end and text.SPLIT_LINE.match(lines, start := lines.rfind(b"\n", 0, end - 1) + 1, end):
        end = start
    return lines[:end]


def _is_whole(file: File, last: bytes) -> bool:
    """Return whether a last line without a line end is a whole row, if need be with its rest from the next file."""
    return bool(file.completion) or (rotation.is_rotated(file.path) and isinstance(parsed(last), dict))


def _identity(file: File, mapping: LogMapping | None = None) -> str:
    """Return a hash of a file's first line, or of two lines if the first is no row.

    It is empty until they are whole.
    """
    if mapping is not None:
        return identity_of(file, mapping)
    head = b""
    for block in text.as_utf8(text.blocks(file.path, file.compression, size=HEAD)):
        head += block
        if head.count(b"\n") > 1 or len(head) > text.MAX_LINE:
            break
    else:
        if _is_whole(file, head.rpartition(b"\n")[2]):
            head += file.completion + b"\n"
    lines = head.split(b"\n", 2)[:-1]
    wanted = 1 if lines and isinstance(parsed(lines[0]), dict) else 2
    return blake2b(b"\n".join(lines[:wanted]), digest_size=12).hexdigest() if len(lines) >= wanted else ""


def _behind(file: File, at: _Position) -> tuple[bytes, bytes, bool] | None:
    """Return the bytes just before a position, up to a step's bytes after it, and whether the file ends there.

    Returns `None` if the file no longer has what was read: it is an unfinished copy, or was written anew.
    """
    checked = min(at.offset, _CHECKED)
    data = bytearray()
    ended = True
    for block in _text_from(file, at.offset - checked):
        data += block
        if len(data) - checked > BYTES_PER_STEP + (0 if b"\n" in block else text.MAX_LINE):
            ended = False
            break
    if len(data) < checked or zlib.crc32(data[:checked]) != at.checksum:
        return None
    return bytes(data[:checked]), bytes(data[checked:]), ended


def _text_from(file: File, offset: int) -> Iterator[bytes]:
    if not file.compression and is_plain(b"".join(text.blocks(file.path, last=4))):
        yield from text.blocks(file.path, first=offset)
        return
    for block in text.as_utf8(text.blocks(file.path, file.compression)):
        yield block[offset:]
        offset = max(0, offset - len(block))
