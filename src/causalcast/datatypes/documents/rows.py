"""This module keeps the rows of a checkpoint: their checksum, their length, and the layers of maps in pieces."""

from collections.abc import MutableMapping
from typing import NamedTuple

from zlib_ng.zlib_ng import crc32

from causalcast.datatypes.core.base import encode
from causalcast.datatypes.crdts.pieces import PiecedMap, PieceLayer, merged

MAX_ROW_BYTES = 1 << 26
"""Part of the format. The rows of a group's state are bounded, and a value is not."""
LARGE_BYTES = 1024
"""A larger value is rewritten only when the log has grown enough to pay for it."""
TIER = 3
"""A layer is merged with the later ones once they weigh so many times as much; the first, once they weigh as much."""
MERGE_OVERHEAD = 64
"""The weight of the rows of a merge, beside that of their fields."""

LAYER = "#"
_MORE = "&"


class CheckedRows:
    """Contents of any length by name, in rows of bounded length.

    `checksum` is the XOR of the checksums of these rows.
    """

    def __init__(self, rows: MutableMapping[str, bytes], checksum: int) -> None:
        self._rows = rows
        self.checksum = checksum

    def get(self, row: str) -> bytes:
        """Return a content, or nothing."""
        content = self._rows[row] if row in self._rows else b""
        return content if len(content) < MAX_ROW_BYTES else b"".join(self._rows[part] for part in self._parts(row))

    def put(self, row: str, content: bytes | None) -> None:
        """Set or remove a content."""
        rows = self._rows
        checksum = self.checksum
        if row in rows:
            for part in self._parts(row):
                checksum ^= checksum_of(part, rows[part])
                if content is None or part != row:
                    del rows[part]
        if content is not None:
            piece = content[:MAX_ROW_BYTES]
            rows[row] = piece
            checksum ^= checksum_of(row, piece)
            number = 0
            while len(piece) == MAX_ROW_BYTES:
                number += 1
                part = f"{_MORE}{number}{row}"
                piece = content[number * MAX_ROW_BYTES : (number + 1) * MAX_ROW_BYTES]
                rows[part] = piece
                checksum ^= checksum_of(part, piece)
        self.checksum = checksum

    def _parts(self, row: str) -> list[str]:
        """Return the rows that hold a content. A full row is always followed by another."""
        parts = [row]
        while len(self._rows[parts[-1]]) == MAX_ROW_BYTES:
            parts.append(f"{_MORE}{len(parts)}{row}")
        return parts


def checksum_of(row: str, content: bytes) -> int:
    """Return the checksum of one row."""
    return crc32(content, crc32(row.encode()))


class _StoredLayer(NamedTuple):
    generation: int
    """The number of the checkpoint that wrote the layer; of a merged one, the last."""
    weight: int
    row: str


class Layers:
    """The stored form of the map in pieces at one top-level key."""

    def __init__(self, rows: CheckedRows, key: str) -> None:
        self._rows = rows
        self._key = key
        self._stored: dict[int, list[_StoredLayer]] = {}
        """The stored layers of each piece, the oldest first."""
        self._large: dict[str, int] = {}
        """The sizes of the fields above `LARGE_BYTES` that this process has stored."""
        self.unmerged: set[int] = set()
        """The pieces that may need a merge."""
        self.map = PiecedMap()
        """The map in memory whose changes the layers follow."""

    @staticmethod
    def key_of(row: str) -> str:
        """Return the top-level key to which a layer's row belongs."""
        return row.split(":", 3)[3]

    def find(self, row: str) -> None:
        """Enter a layer whose row was found in the stored state."""
        number, generation, weight, _ = row.removeprefix(LAYER).split(":", 3)
        layers = self._stored.setdefault(int(number), [])
        layers.append(_StoredLayer(int(generation), int(weight), row))
        layers.sort()
        self.unmerged.add(int(number))

    def read(self, generation: int) -> PiecedMap:
        """Return the map as a checkpoint has left it, not decoded yet."""
        return PiecedMap(
            stored={
                number: [self._rows.get(stored.row) for stored in layers if stored.generation <= generation]
                for number, layers in self._stored.items()
            }
        )

    @property
    def cost(self) -> int:
        """The bytes of the large fields that `write` would store."""
        return sum(size for key, size in self._large.items() if self.map.has_changed(key))

    def write(self, generation: int) -> None:
        """Store what has changed in `map`."""
        self._large = {key: size for key, size in self._large.items() if not self.map.has_changed(key)}
        for number, layer in self.map.take_changes():
            if layer.weight and self._add(number, generation, layer) > LARGE_BYTES:
                fields = (*layer.plain.items(), *layer.tagged.items())
                self._large.update((key, len(value)) for key, value in fields if len(value) > LARGE_BYTES)
            self.unmerged.add(number)

    def merge(self, generation: int) -> int:
        """Merge what is due of one piece of `unmerged`, up to a generation, and return the weight of that work.

        A piece keeps O(log fields) layers, and a field is rewritten O(log fields) times.
        """
        number = self.unmerged.pop()
        layers = self._stored.get(number, [])
        end = sum(stored.generation <= generation for stored in layers)
        first = end
        later = 0
        for index in reversed(range(end)):
            if later >= layers[index].weight * (TIER if index else 1):
                first = index
            later += layers[index].weight
        if first == end:
            return 1
        old = layers[first:end]
        layers[first:end] = []
        layer = merged(self._rows.get(stored.row) for stored in old)
        if not first:
            layer.removed = []
        for stored in old:
            self._rows.put(stored.row, None)
        if layer.weight:
            self._add(number, old[-1].generation, layer)
        return sum(stored.weight for stored in old) + MERGE_OVERHEAD

    def remove(self) -> None:
        """Remove all rows."""
        for layers in self._stored.values():
            for stored in layers:
                self._rows.put(stored.row, None)

    def _add(self, number: int, generation: int, layer: PieceLayer) -> int:
        stored = _StoredLayer(generation, layer.weight, f"{LAYER}{number}:{generation}:{layer.weight}:{self._key}")
        content = encode(layer)
        self._rows.put(stored.row, content)
        layers = self._stored.setdefault(number, [])
        layers.append(stored)
        layers.sort()
        return len(content)
