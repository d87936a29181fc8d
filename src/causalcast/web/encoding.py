"""This module encodes a message of the channel layer as MessagePack, with each value as the program sees it.

msgspec defines the format and decodes it. But it reads the storage of a subclass of `dict` or `list`, and a search for
subclasses costs several times as much as encoding. So ormsgpack, which can tell them apart, writes the plain values.
"""

from __future__ import annotations

from typing import Final

import msgspec
import ormsgpack
from ormsgpack import packb

from causalcast.support.containers import plain_containers

_ONLY_PLAIN_VALUES: Final = (
    ormsgpack.OPT_PASSTHROUGH_SUBCLASS
    | ormsgpack.OPT_PASSTHROUGH_DATACLASS
    | ormsgpack.OPT_PASSTHROUGH_DATETIME
    | ormsgpack.OPT_PASSTHROUGH_ENUM
    | ormsgpack.OPT_PASSTHROUGH_UUID
)


def _plain(value: object) -> object:
    """Return the plain value of a subclass, such as a rendered template, as msgpack does for channels_redis."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    if isinstance(value, bytes | bytearray):
        return memoryview(value)
    raise TypeError(f"a message cannot contain {value!r:.80}, a {type(value).__name__}; convert it to a plain value")


_encode_any: Final = msgspec.msgpack.Encoder(enc_hook=_plain).encode


def _fragment(value: object) -> ormsgpack.Fragment:
    return ormsgpack.Fragment(_encode_any(plain_containers(value)))


def encode(value: object) -> bytes:
    """Return the bytes of `value`. Raises `TypeError` for an unknown type, `OverflowError` and `RecursionError`."""
    try:
        return packb(value, _fragment, _ONLY_PLAIN_VALUES)
    except ormsgpack.MsgpackEncodeError:
        pass
    # ormsgpack has no hook for keys that are no strings, and it hides the error that a hook raises.
    return _encode_any(plain_containers(value))
