"""This module finds the characters that a text had in an earlier version, for clients that are no replicas.

A *version* is a token, and the edits that its client has made since. Its *outline* is the identifiers of its
characters, in order. An edit against it deletes those of them that are still there, and inserts beside them.

A member remembers the outlines that it has given out lately. Any other it rebuilds from a clone, which needs `history`.

Tombstones would not do: they are dropped at stability, long before a slow browser's edit arrives, and keeping them
would cost every text.
"""

import base64
import zlib
from collections import OrderedDict
from collections.abc import Callable
from typing import Annotated, Any

import msgspec

from causalcast.datatypes.core.base import encode
from causalcast.datatypes.core.errors import HistoryError, TokenError
from causalcast.datatypes.core.shared import Path, names
from causalcast.datatypes.core.timeline import Token
from causalcast.datatypes.crdts.map import Map
from causalcast.datatypes.crdts.outline import MAX_SPLICES, MAX_VERSION_CHARACTERS, Outline, Splice, too_far_ahead
from causalcast.datatypes.crdts.sequence import Identifier, Sequence
from causalcast.datatypes.documents.storage import DocumentStorage
from causalcast.model import ProcessId

REMEMBERED_BYTES = 1 << 24
"""The most bytes of outlines that a member keeps. An outline takes some 20 bytes for each chunk of its text."""
REMEMBERED_CLONES = 8
"""Top-level values of which a member keeps a clone with its tombstones, to locate deleted characters."""
MAX_INSERTED = 1 << 26
"""The most characters that the edits of a client may insert into one version."""
SEPARATOR = "~"
"""The character that ends the token with which a version begins. That token stands for the client's own edits too."""

_decode_pieces = msgspec.msgpack.Decoder(list[tuple]).decode  # type: ignore[type-arg]


class _VersionSuffix(msgspec.Struct, array_like=True, omit_defaults=True):
    """What follows the separator."""

    path: int
    """The checksum of the text's path."""
    base: str = ""
    """The token to which `splices` apply, if there are any."""
    splices: Annotated[list[Splice], msgspec.Meta(max_length=MAX_SPLICES)] = []

    @property
    def inserted(self) -> int:
        return sum(abs(end - start) for _, _, pieces in self.splices for _, start, end, _ in pieces)


class Versions:
    """The versions of the texts at one member."""

    def __init__(
        self, origin: ProcessId, storage: DocumentStorage, storage_of: Callable[[str], DocumentStorage]
    ) -> None:
        self.group = ""
        """The name of the group, as tokens have it."""
        self._origin = origin
        self._storage = storage
        self._storage_of = storage_of
        self._outlines: OrderedDict[str, bytes] = OrderedDict()
        self._bytes = 0
        self._clones: OrderedDict[str, tuple[Map, int, int]] = OrderedDict()
        """By top-level key, a clone, and the end of the log when it was made and at its last update."""

    def take(self, path: Path, text: Sequence) -> str:
        """Return the present version of a text."""
        version = _written(self._storage.timeline.token(self.group), _VersionSuffix(zlib.crc32(encode(path))))
        if version not in self._outlines:
            self._remember(version, Outline.of(text))
        return version

    def extend(self, version: str, outline: Outline, *, sending: bool) -> str:
        """Return the version after the splices of its outline.

        `sending` says that these splices are in this member's next batch.
        """
        if not outline.splices:
            return version
        token, rest = self._parsed(version)
        now = self._storage.timeline.token(self.group)
        if sending:
            now.counts[self._origin] = self._storage.timeline.seen.get(self._origin, 0) + 1
        rest = _VersionSuffix(rest.path, rest.base or str(token), rest.splices + outline.splices)
        extended = _written(now, rest)
        if len(rest.splices) > MAX_SPLICES or rest.inserted > MAX_INSERTED or len(extended) > MAX_VERSION_CHARACTERS:
            raise too_far_ahead()
        self._remember(extended, outline)
        return extended

    def find(self, path: Path, version: str) -> Outline:
        """Return the outline of a version, which the caller may change. Raises `TokenError` and `HistoryError`."""
        token, rest = self._parsed(version)
        storage = self._storage
        shown = f"{'/'.join(names(path))!r:.80}"
        if rest.path != zlib.crc32(encode(path)):
            raise TokenError(f"the version belongs to another text than {shown}; pass it to the text that gave it")
        if version in self._outlines:
            self._outlines.move_to_end(version)
            return Outline(_decode_pieces(self._outlines[version]))
        storage.timeline.check(token, self._origin)
        if not storage.timeline.covers(token):
            raise HistoryError(f"that version of {shown} has not arrived here yet; await wait_for(version)")
        try:
            base = Token.parse(rest.base, self.group) if rest.base else token
            outline = Outline.of(_at(self._storage_of(path[0]).clone(base, (), None, path[0]), path))
        except HistoryError:
            raise HistoryError(
                f"that version of {shown} is older than the last {storage.history:,} batches; let the client load the "
                "text again, or open the replica with a greater history="
            ) from None
        for splice in rest.splices:
            outline.replace(*splice)
        self._remember(version, outline)
        return outline

    def locate_deleted(self, path: Path, text: Sequence, element: Identifier) -> int | None:
        """Return the index in `text` at which a character was, after its tombstone has gone.

        The result is `None` unless the history still has the deletion.
        """
        if not self._storage.history:
            return None
        clone = _at(self._clone(path[0]), path)
        if (chunk := clone.chunk_of(element)) is None:
            return None
        return min(int(clone.chunks.index(chunk)), text.chunks.size)

    def forget_clones(self) -> None:
        """Drop the remembered clones, because a value has got another log."""
        self._clones.clear()

    def _clone(self, key: str) -> Map:
        storage = self._storage_of(key)
        root, made, updated = self._clones.pop(key, (None, 0, 0))
        if root is None or made < storage.records.start:  # it never drops a tombstone
            root = storage.clone(self._storage.timeline.token(self.group), (), None, key)
            made = storage.records.stop
        else:
            storage.advance(root, key, updated)
        self._clones[key] = root, made, storage.records.stop
        if len(self._clones) > REMEMBERED_CLONES:
            self._clones.popitem(last=False)
        return root

    def _remember(self, version: str, outline: Outline) -> None:
        if version not in self._outlines:
            packed = encode(outline.pieces)
            self._outlines[version] = packed
            self._bytes += len(version) + len(packed)
        while self._bytes > REMEMBERED_BYTES and len(self._outlines) > 1:
            self._bytes -= sum(map(len, self._outlines.popitem(last=False)))

    def _parsed(self, version: str) -> tuple[Token, _VersionSuffix]:
        damaged = TokenError(f"{version!r:.60} is not a version; pass the whole text that version() or edit() gave")
        if not isinstance(version, str) or len(version) > MAX_VERSION_CHARACTERS:
            raise damaged
        token, _, rest = version.partition(SEPARATOR)
        try:
            data = base64.urlsafe_b64decode(rest + "==")
            parsed = msgspec.msgpack.decode(data[:-4], type=_VersionSuffix)
        except ValueError, msgspec.DecodeError:
            raise damaged from None
        if zlib.crc32(data[:-4]).to_bytes(4) != data[-4:] or parsed.inserted > MAX_INSERTED:
            raise damaged
        return Token.parse(token, self.group), parsed


def token_of(version: str) -> str:
    """Return the token with which a version begins. Anything else is returned as it is."""
    return version.partition(SEPARATOR)[0] if isinstance(version, str) else version


def _written(token: Token, rest: _VersionSuffix) -> str:
    body = encode(rest)
    return f"{token}{SEPARATOR}{base64.urlsafe_b64encode(body + zlib.crc32(body).to_bytes(4)).decode().rstrip('=')}"


def _at(root: Map, path: Path) -> Any:
    value: Any = root
    for key in path:
        value = value.peek(key)
    return value
