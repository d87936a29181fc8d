"""The rows that format version 1 stored still open: every type settled, with stamps, and in the log."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec

from causalcast.datatypes.storage import Storage
from causalcast.datatypes.timeline import Token


def test_the_rows_and_tokens_of_version_1_open_whole() -> None:
    stored = json.loads(Path(__file__).with_name("format-1.json").read_bytes())
    storage = Storage(msgspec.convert(stored["rows"], dict[str, bytes]), history=1)
    earlier = storage.clone(Token.parse(stored["token"], "group"), (), None)
    assert msgspec.json.encode(storage.root.read(), order="sorted").decode() == stored["value"]
    assert msgspec.json.encode(earlier.read(), order="sorted").decode() == stored["value at the token"]
