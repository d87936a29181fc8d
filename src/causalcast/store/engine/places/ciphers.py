"""This module encrypts batches for a set of recipients. The primitives are those of the library `cryptography`.

A sealer makes one content key, and an *envelope* from which each recipient can get that key: a one-time X25519 public
key, and the content key under AES-GCM once for each recipient, with a key from HKDF (as in HPKE, RFC 9180). A sealed
batch is the envelope, a random nonce, and the batch under AES-GCM. Senders are not authenticated: the links do that.
"""

import contextlib
import functools
import secrets
from collections.abc import Sequence
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

KEY_BYTES: Final = 32
MAX_SEALS: Final = 2**24
"""The most batches that are sealed with one content key. Random nonces are safe for 2**32."""
KNOWN_ENVELOPES: Final = 1024
"""The content keys of so many envelopes are remembered, since opening an envelope takes far longer than a batch."""
_NONCE_BYTES: Final = 12
_ONLY_NONCE: Final = bytes(_NONCE_BYTES)
"""The nonce for wrapping a content key. It can be fixed, since each wrapping key is used once."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_envelope: Final = msgspec.msgpack.Decoder(tuple[bytes, list[bytes]]).decode
_decode_sealed: Final = msgspec.msgpack.Decoder(tuple[bytes, bytes, bytes]).decode


def _wrapping(private: X25519PrivateKey, public: bytes) -> AESGCM:
    shared = private.exchange(X25519PublicKey.from_public_bytes(public))
    return AESGCM(HKDF(SHA256(), KEY_BYTES, None, b"causalcast place").derive(shared))


class Sealer:
    """Seals batches for the owners of some public keys. Raises `ValueError` if one is no such key."""

    def __init__(self, public_keys: Sequence[bytes]) -> None:
        self.public_keys = public_keys
        self.seals_left = MAX_SEALS
        content_key = secrets.token_bytes(KEY_BYTES)
        one_time = X25519PrivateKey.from_private_bytes(secrets.token_bytes(KEY_BYTES))
        wrapped = [_wrapping(one_time, each).encrypt(_ONLY_NONCE, content_key, None) for each in public_keys]
        self._envelope = _encode((one_time.public_key().public_bytes_raw(), wrapped))
        self._cipher = AESGCM(content_key)

    def seal(self, batch: bytes) -> bytes:
        """Return a batch in the form that only the recipients can read."""
        self.seals_left -= 1
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return _encode((self._envelope, nonce, self._cipher.encrypt(nonce, batch, None)))


class Opener:
    """Opens the batches that are sealed for one private key, which is any `KEY_BYTES` random bytes."""

    def __init__(self, private_key: bytes) -> None:
        self._private = X25519PrivateKey.from_private_bytes(private_key)
        self.public_key = self._private.public_key().public_bytes_raw()
        self._cipher_in = functools.lru_cache(KNOWN_ENVELOPES)(self._open_envelope)

    def open(self, sealed: bytes) -> bytes | None:
        """Return the batch; `None` if it is damaged, or was sealed for other keys."""
        with contextlib.suppress(InvalidTag, ValueError, msgspec.DecodeError):
            envelope, nonce, encrypted = _decode_sealed(sealed)
            if (cipher := self._cipher_in(envelope)) is not None:
                return cipher.decrypt(nonce, encrypted, None)
        return None

    def _open_envelope(self, envelope: bytes) -> AESGCM | None:
        one_time_key, wrapped = _decode_envelope(envelope)
        wrapping = _wrapping(self._private, one_time_key)
        for each in wrapped:
            with contextlib.suppress(InvalidTag):
                return AESGCM(wrapping.decrypt(_ONLY_NONCE, each, None))
        return None
