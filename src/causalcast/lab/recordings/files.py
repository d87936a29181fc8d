"""Tells a table of messages from a trace, and reads each file once for all cells of a sweep."""

from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from causalcast.lab.model.recording import Recording, shelve
from causalcast.lab.recordings import tables
from causalcast.support.extras import require

_TEXT_TABLES: Final = (".csv", ".tsv", ".txt")
_KEPT_FILES: Final = 16


class ShelvedFile(NamedTuple):
    """What a run needs of a file whose recording is on the shelf."""

    digest: str
    regions: dict[str, list[str]]
    """See `Recording.regions`."""


def shelve_file(path: Path) -> ShelvedFile:
    """Shelve the recording in a file or directory. Raises `InvalidModelError` and `OSError`."""
    states = ((file, file.stat()) for file in (path, *sorted(path.rglob("*"))))
    return _shelved(path, tuple((file.absolute(), state.st_mtime_ns, state.st_size) for file, state in states))


@lru_cache(maxsize=_KEPT_FILES)
def _shelved(path: Path, _states: object) -> ShelvedFile:
    recording = _read(path)
    return ShelvedFile(shelve(recording.encoded()), recording.regions)


def _read(path: Path) -> Recording:
    if path.suffix.lower() in _TEXT_TABLES:
        return tables.read_csv(path)
    require("a workload from Parquet or from a trace", "lab", "pyarrow", "numpy")
    from causalcast.lab.recordings.traces import read_trace  # noqa: PLC0415 - it needs the extra

    return tables.read_parquet(path) if _is_parquet_table(path) else read_trace(path)


def _is_parquet_table(path: Path) -> bool:
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency
    import pyarrow.parquet as pq  # noqa: PLC0415

    first = path if path.is_file() else min(path.glob("*.parquet"), default=path)
    try:
        return first.is_file() and "event" not in pq.read_schema(first).names
    except pa.ArrowException:
        return first.suffix.lower() == ".parquet"
