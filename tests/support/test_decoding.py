"""Users' files become text by one rule."""

import codecs
import pickle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from causalcast.support.decoding import UndecodableError, as_utf8, decode, is_plain, is_utf8, read_text

MARKS = {"utf-8": codecs.BOM_UTF8, "utf-16-le": codecs.BOM_UTF16_LE, "utf-16-be": codecs.BOM_UTF16_BE}
TEXTS = st.text(st.characters(codec="utf-8", exclude_characters="\0\ufeff"))


@given(TEXTS, st.sampled_from([None, *MARKS]), st.integers(1, 9))
def test_a_mark_selects_the_encoding_however_the_file_is_split(text, encoding, size):
    data = MARKS[encoding] + text.encode(encoding) if encoding else text.encode()
    blocks = [data[at : at + size] for at in range(0, len(data), size)]

    assert decode(data, "f") == text
    assert b"".join(as_utf8(blocks, "f")) == text.encode()
    assert is_utf8(data) == (encoding in (None, "utf-8"))
    assert not (encoding and is_plain(data))


@pytest.mark.parametrize(
    ("data", "line"),
    [
        ("a\r\nb\r\nŁódź\r\n".encode("cp1250"), 3),
        ("a\nb\nc".encode("utf-16")[:-1], 3),
        *(("a table\n".encode(encoding), 1) for encoding in ("utf-16-le", "utf-16-be", "utf-32", "utf-32-be")),
    ],
)
def test_another_encoding_is_refused_with_file_line_and_advice(data, line, tmp_path):
    (tmp_path / "f").write_bytes(data)

    with pytest.raises(UndecodableError, match=f"f:{line}: not UTF-8: save the file as UTF-8") as raised:
        read_text(tmp_path / "f")
    assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)


def test_a_log_keeps_the_bytes_that_are_not_utf8():
    assert b"".join(as_utf8([b"caf\xe9\n", b"\xc3", b"\xa9\xc3"], "f")) == b"caf\xe9\n\xc3\xa9\xc3"
