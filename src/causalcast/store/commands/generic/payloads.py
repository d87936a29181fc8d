"""This module reads the payloads of RESTORE: those of Redis, and those that sites gave out before they spoke RDB."""

import contextlib
import math
import zlib
from typing import Annotated, Any, Final

import msgspec

from causalcast.store.data.exchange.portable import obstacle, plain_of, unkept
from causalcast.store.data.types.hash_values import Hash, Set
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.data.types.values import String
from causalcast.store.errors import ReplyError, TooLargeError
from causalcast.store.rdb.model import RdbError
from causalcast.store.rdb.reading import ExpansionError, has_checksum, read_libraries, read_payload

_WRONG_CHECKSUM: Final = "ERR DUMP payload version or checksum are wrong"
_BAD_FORMAT: Final = "ERR Bad data format"
_OWN_MARK: Final = b"ccs\1"
"""No type of RDB has the number of its first letter."""
_SOME: Final = msgspec.Meta(min_length=1)
_Id = Annotated[bytes, msgspec.Meta(min_length=StreamValue.ID_BYTES, max_length=StreamValue.ID_BYTES)]
_DUMPED: Final[dict[str, Any]] = {
    String.kind: bytes,
    Hash.kind: Annotated[list[tuple[bytes, bytes]], _SOME],
    Set.kind: Annotated[list[tuple[bytes, bytes]], _SOME],
    SortedSet.kind: Annotated[list[tuple[bytes, float]], _SOME],
    List.kind: Annotated[list[bytes], _SOME],
    StreamValue.kind: tuple[_Id, list[tuple[_Id, list[bytes]]]],
}


def undump(payload: bytes, value_limit: int) -> tuple[str, Any]:
    """Return kind and content for `Database.restore`. Raises `ReplyError`, also if the store would keep only a part."""
    if payload.startswith(_OWN_MARK):
        return _own(payload)
    if not has_checksum(payload):
        raise ReplyError(_WRONG_CHECKSUM)
    try:
        if len(payload) > 2 * value_limit:  # spared the reading
            raise TooLargeError(value_limit)
        value = read_payload(payload, 2 * value_limit)
    except ExpansionError:
        raise TooLargeError(value_limit) from None
    except RdbError:
        raise ReplyError(_BAD_FORMAT) from None
    if reason := obstacle(value) or ((parts := unkept(value)) and f"the store does not keep its {parts}"):
        raise ReplyError(f"ERR the payload is not restored: {reason}")
    return plain_of(value)


def undump_libraries(payload: bytes, value_limit: int) -> list[bytes]:
    """Return the sources for FUNCTION RESTORE. Raises `ReplyError`."""
    if not has_checksum(payload):
        raise ReplyError(_WRONG_CHECKSUM)
    try:
        return read_libraries(payload, value_limit)
    except ExpansionError:
        raise TooLargeError(value_limit) from None
    except RdbError as error:
        raise ReplyError(f"ERR the payload {error}") from None


def _own(payload: bytes) -> tuple[str, Any]:
    body = payload[:-4]
    at = len(_OWN_MARK)
    if zlib.crc32(body).to_bytes(4) != payload[-4:]:
        raise ReplyError(_WRONG_CHECKSUM)
    with contextlib.suppress(LookupError, msgspec.DecodeError):
        kind = chr(body[at])
        content = msgspec.msgpack.decode(body[at + 1 :], type=_DUMPED[kind])
        if kind != SortedSet.kind or not any(math.isnan(score) for _, score in content):
            return kind, content
    raise ReplyError(_BAD_FORMAT)
