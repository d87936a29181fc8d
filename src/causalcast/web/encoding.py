"""This module encodes a message of the channel layer as MessagePack, with each value as the program sees it."""

from typing import Final

import msgspec

from causalcast.support.containers import plain_containers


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


_encode: Final = msgspec.msgpack.Encoder(enc_hook=_plain).encode


def encode(value: object) -> bytes:
    """Return the bytes of `value`. Raises `TypeError` for an unknown type, `OverflowError` and `RecursionError`."""
    return _encode(plain_containers(value))
