"""A bundle as an Arrow file: data only, so that opening somebody else's runs no code.

The file has one row, with a list for each array. Its name ends with a checksum of its bytes.
"""

import re
import uuid
import zlib
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from causalcast.audit.broadcasts.logs.bundles import Bundle

_ARRAYS: Final = ("piece", "process", "starts", "peer_rows", "tag_rows", "tag_ends", "tag_origin", "tag_counter")
_WORDS: Final = ("names", "peers")
_CONSTANT: Final = "constant "
"""The prefix of the name of a column that is stored as its only value and its length."""
NAME: Final = re.compile(r"[0-9a-f]{32}-([0-9a-f]{8})\.arrow")


def save(bundle: Bundle, folder: Path) -> Path:
    """Write a bundle to a new file in `folder`. It is not synced: `intact` notices a file that was torn."""
    arrays = {name: pa.array(getattr(bundle, name)) for name in _ARRAYS}
    arrays |= {name: pa.array(getattr(bundle, name), pa.large_string()) for name in _WORDS}
    arrays |= {_CONSTANT * isinstance(v, tuple) + name: pa.array(v) for name, v in bundle.columns.items()}
    row = pa.RecordBatch.from_pydict(
        {name: pa.LargeListArray.from_arrays([0, len(v)], v) for name, v in arrays.items()}
    )
    sink = pa.BufferOutputStream()
    with pa.ipc.new_file(sink, row.schema) as writer:
        writer.write(row)
    data = sink.getvalue()
    path = folder / f"{uuid.uuid4().hex}-{zlib.crc32(data):08x}.arrow"
    path.write_bytes(data)
    return path


def load(path: Path) -> Bundle:
    """Return the bundle in a file, its arrays mapped into memory."""
    row = pa.ipc.open_file(_mapped(path)).get_batch(0)
    row.validate(full=True)
    arrays = {name: row[name].values for name in row.schema.names}
    fields: dict[str, Any] = {name: arrays.pop(name).to_numpy() for name in _ARRAYS}
    fields |= {name: arrays.pop(name).to_pylist() for name in _WORDS}
    fields["columns"] = {
        name.removeprefix(_CONSTANT): tuple(values.to_pylist()) if name.startswith(_CONSTANT) else values.to_numpy()
        for name, values in arrays.items()
    }
    return Bundle(**fields)


def intact(folder: Path, name: str) -> bool:
    """Return whether `folder` has a bundle of this name whose bytes match the checksum in the name."""
    match = NAME.fullmatch(name)
    try:
        return match is not None and zlib.crc32(_mapped(folder / name)) == int(match[1], 16)
    except OSError:
        return False


def _mapped(path: Path) -> pa.Buffer:
    with pa.memory_map(str(path)) as file:
        return file.read_buffer()
