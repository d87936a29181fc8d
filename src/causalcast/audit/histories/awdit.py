"""The two text formats of the checker AWDIT.

- Plume's, its default: `w(KEY,VALUE,SESSION,TRANSACTION)` and `r(...)`. Transaction -1 was aborted, and the value 0
  is the initial state.
- That of its tests: `w KEY VALUE` and `r KEY VALUE`, a line of `-` between transactions, of `=` between sessions.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final

from causalcast.audit.histories.history import FAILED, OK, ClientHistory, KeyRead, KeyWrite, Loaded
from causalcast.trace.importers.items import Rejected, lines_of

MAX_LINE: Final = 1 << 16
_PLUME: Final = re.compile(r"([rw])\(([^,()]+),([^,()]+),([^,()]+),([^,()]+)\)", re.IGNORECASE)


def read_awdit(path: Path, file: IO[bytes]) -> Loaded:
    """Read a history in either format; the first lines tell which."""
    loaded = Loaded(ClientHistory("register"))
    plume = re.search(rb"(?im)^[ \t]*[rw] *\(", file.read(MAX_LINE)) is not None
    file.seek(0)

    def lines() -> Iterator[tuple[int, str]]:
        for line in lines_of(path, file, MAX_LINE):
            if isinstance(line, Rejected):
                loaded.reject(line.line, line.reason)
            else:
                yield line[0], line[1].decode(errors="backslashreplace").strip()

    (_plume if plume else _blocks)(lines(), loaded)
    return loaded


def _plume(lines: Iterator[tuple[int, str]], loaded: Loaded) -> None:
    """Read lines in Plume's format into `loaded`."""
    transactions: dict[tuple[str, str], tuple[int, list[KeyWrite | KeyRead]]] = {}
    zeroed: set[str] = set()
    for number, text in lines:
        found = _PLUME.fullmatch("".join(text.split()))
        if found is None:
            loaded.reject(number, f"expected 'r(KEY,VALUE,SESSION,TRANSACTION)' or 'w(...)', found {text[:40]!r}")
            continue
        kind, key, value, session, transaction = found.groups()
        step = KeyWrite(key, value) if kind in "wW" else KeyRead(key, (value,))
        if transaction != "-1":
            transactions.setdefault((session, transaction), (number, []))[1].append(step)
            if step == KeyWrite(key, "0"):
                zeroed.add(key)
        elif isinstance(step, KeyWrite):
            loaded.history.add(session, FAILED, number, [step])
    for (session, _), (line, steps) in transactions.items():
        initial = [KeyRead(s.key, ()) if s == KeyRead(s.key, ("0",)) and s.key not in zeroed else s for s in steps]
        loaded.history.add(session, OK, line, initial)


def _blocks(lines: Iterator[tuple[int, str]], loaded: Loaded) -> None:
    """Read lines in the format of AWDIT's tests into `loaded`."""
    session = 0
    began = 0
    operations: list[KeyWrite | KeyRead] = []

    def end() -> None:
        if operations:
            loaded.history.add(str(session), OK, began, operations)
            operations.clear()

    for number, text in lines:
        words = text.split()
        if set(text) == {"-"}:
            end()
        elif set(text) == {"="}:
            end()
            session += 1
        elif len(words) == 3 and words[0].lower() in ("r", "w"):
            began = began if operations else number
            kind, key, value = words
            operations.append(KeyWrite(key, value) if kind in "wW" else KeyRead(key, (value,)))
        else:
            loaded.reject(number, f"expected 'r KEY VALUE', 'w KEY VALUE', '-----' or '=====', found {text[:40]!r}")
    end()
