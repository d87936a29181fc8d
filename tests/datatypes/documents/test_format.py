"""The rows that each format version stored still open: every type settled, with timestamps, and in the log."""

import json
from pathlib import Path

import msgspec

from causalcast.datatypes.core.timeline import Token
from causalcast.datatypes.documents.storage import DocumentStorage
from tests.datatypes.network import Network


def test_the_rows_and_tokens_of_version_1_open_whole() -> None:
    stored = json.loads(Path(__file__).with_name("format-1.json").read_bytes())
    storage = DocumentStorage(msgspec.convert(stored["rows"], dict[str, bytes]), history=1)
    earlier = storage.clone(Token.parse(stored["token"], "group"), (), None)
    assert msgspec.json.encode(storage.root.read(), order="sorted").decode() == stored["value"]
    assert msgspec.json.encode(earlier.read(), order="sorted").decode() == stored["value at the token"]


def test_the_rows_and_versions_of_version_2_open_whole() -> None:
    stored = json.loads(Path(__file__).with_name("format-2.json").read_bytes())
    (member,) = Network(1, history=1).members
    member.rows = msgspec.convert(stored["rows"], dict[str, bytes])
    member.restart()
    values = {name: sorted(value) if isinstance(value, set) else value for name, value in member.items()}
    assert repr(values) == stored["value"]
    title = member.text("tagged title", utf16=True)
    assert title[: title.locate(title.position(5, version=stored["version"]))] == "😀 of"
