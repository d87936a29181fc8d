"""This module is the fuzz target for the reader of RDB files and DUMP payloads."""

import contextlib
from pathlib import Path
from typing import Final

from causalcast.store.data.exchange.portable import obstacle
from causalcast.store.migration.writes import commands
from causalcast.store.rdb.model import RdbError, RdbKey, RdbValue, crc64
from causalcast.store.rdb.reading import read_file, read_payload
from causalcast.store.rdb.writing import payload

SAMPLES: Final = Path(__file__).parents[2] / "tests/store/rdb"
ROOM_BYTES: Final = 2**24


def seeds() -> list[bytes]:
    """Return files that Redis and Valkey wrote, without their checksums, and a payload for each of their values."""
    files = [path.read_bytes() for path in sorted(SAMPLES.glob("*.rdb"))]
    values = [each.value for each in read_file(files[0]) if isinstance(each, RdbKey)]
    return [file[:-8] for file in files] + [payload(value)[:-8] for value in values if not obstacle(value)]


def run(data: bytes) -> None:
    """Read bytes, with their right checksum, as a file and as a payload. Only `RdbError` may refuse them."""
    data += int.to_bytes(crc64(data), 8, "little")
    values = []
    with contextlib.suppress(RdbError):
        values.append(read_payload(data, ROOM_BYTES))
    with contextlib.suppress(RdbError):
        values += [each.value for each in read_file(data) if isinstance(each, RdbKey)]
    for value in values:
        if not obstacle(value):
            written = RdbValue(value.kind, value.content, value.field_deadlines)
            written.groups = value.groups and [group._replace(read=None) for group in value.groups]
            assert read_payload(payload(value)) == written, "it is written as something else"
            commands(RdbKey(0, b"key", value))
