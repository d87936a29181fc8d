"""Encodings of versions of Redis of which no server is at hand, put together by their descriptions."""

import pytest

from causalcast.store.rdb.model import RdbError, crc64
from causalcast.store.rdb.packed import as_listpack
from causalcast.store.rdb.reading import read_file, read_payload

HASH = {b"a": b"x", b"bb": b"y"}
FIELDS = b"\2\1a\2bb"
METADATA = b"\xf3\2" + b"name\2\7\5\3abc\0" + b"next\4" + bytes(8) + b"\0"


def packed(*words):
    body = as_listpack(list(words))
    return bytes([len(body)]) + body


def sealed(body):
    return body + crc64(body).to_bytes(8, "little")


def contents(data):
    return {each.key: (each.value.content, each.deadline) for each in read_file(data)}


def test_hashes_that_share_a_template_in_a_file_are_plain_hashes():
    keys = b"\x1e\1p" + packed(b"7", b"x", b"y") + b"\x20\1q\7\1x\1y\xff"
    assert contents(sealed(b"REDIS0015\xf2\7" + FIELDS + keys)) == {b"p": (HASH, None), b"q": (HASH, None)}
    with pytest.raises(RdbError, match="damaged"):
        contents(sealed(b"REDIS0015" + keys))


@pytest.mark.parametrize("fields", [b"\0" + packed(b"a", b"bb"), b"\1" + FIELDS])
@pytest.mark.parametrize(("code", "values"), [(b"\x1d", packed(b"7", b"x", b"y")), (b"\x1f", b"\1x\1y")])
def test_a_payload_brings_the_fields_of_its_template(code, fields, values):
    assert read_payload(sealed(code + fields + values + b"\x0f\0")).content == HASH


def test_what_modules_attach_to_a_key_is_passed_over():
    records = b"\xfc" + (5000).to_bytes(8, "little") + METADATA + b"\0\1k\1v\xff"
    assert contents(sealed(b"REDIS0013" + records)) == {b"k": (b"v", 5000)}
    assert read_payload(sealed(METADATA + b"\0\1v\x0d\0")).content == b"v"
    with pytest.raises(RdbError, match="unknown type 243 of RDB version 80"):
        contents(sealed(b"VALKEY080" + records))


def test_a_file_from_before_checksums_is_not_called_damaged():
    zipmap = b"\2" + b"\1a\1\2x.." + b"\2bb\1\0y" + b"\xff"
    assert contents(b"REDIS0003\xfe\0\x09\1h" + bytes([len(zipmap)]) + zipmap + b"\xff") == {b"h": (HASH, None)}
    with pytest.raises(RdbError, match="unknown type 99 of RDB version 3"):
        contents(b"REDIS0003c\1k\1v\xff")
