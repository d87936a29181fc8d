"""Values between two stages: in memory, or in files that the driver and all executors see.

Spark copies a large value a dozen times on its way from one Python worker to the next. With a shared folder only a
file's name travels, and its arrays are mapped into memory, so a reader pays for the part that it touches. The files
are pickles, as Spark's own tasks are: only the run that wrote one reads it.
"""

import pickle
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Final, cast

import pyarrow as pa

_ALIGNMENT: Final = 64
SMALL: Final = 4096
"""Bytes below which a value gets no file."""


@dataclass(frozen=True)
class Stored[T]:
    """A value in memory, or the file that contains the value, with the offset and size of each of its buffers."""

    value: T | None
    path: Path | None = None
    buffers: tuple[tuple[int, int], ...] = ()

    def get(self) -> T:
        """Return the value. Its arrays must not be written to."""
        if self.path is None:
            return cast("T", self.value)
        with pa.memory_map(str(self.path)) as file:
            whole = file.read_buffer()
        head, *rest = (whole.slice(start, size) for start, size in self.buffers)
        return cast("T", pickle.loads(head, buffers=rest))


def store[T](value: T, folder: Path | None) -> Stored[T]:
    """Write a value to a new file in `folder`; without one, keep it in memory."""
    if folder is None:
        return Stored(value)
    buffers: list[pickle.PickleBuffer] = []
    head = pickle.dumps(value, protocol=5, buffer_callback=buffers.append)
    if len(head) + sum(buffer.raw().nbytes for buffer in buffers) < SMALL:
        return Stored(value)
    path = folder / uuid.uuid4().hex
    written = []
    with path.open("xb") as file:
        for part in (memoryview(head), *(buffer.raw() for buffer in buffers)):
            written.append((file.tell(), part.nbytes))
            file.write(part)
            file.write(bytes(-part.nbytes % _ALIGNMENT))
    return Stored(None, path, tuple(written))
