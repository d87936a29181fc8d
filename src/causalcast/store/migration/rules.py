"""This module has the tables of homes and places as a backup carries them: in an auxiliary field, which Redis skips."""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final

import msgspec

from causalcast.store.data.operations import Place
from causalcast.store.engine.places.directory import describe
from causalcast.store.engine.places.table import PlaceTable
from causalcast.store.errors import StoreError

FIELD: Final = b"causalcast-rules"
VERSION: Final = 1
"""The first byte of the field. The rest is a `BackupRules` in MessagePack, to which optional fields may be added."""


class BackupRules(msgspec.Struct, dict=True, omit_defaults=True):
    """The homes and places of a store, and which of the places a copy of the store lacks."""

    store_id: str
    homes: list[tuple[bytes, str]]
    places: list[Place]
    """The places in the order of their table, and without holders."""
    lacking: list[bytes]
    """The patterns of the places whose keys the copy does not have."""
    covers_tags: bool = False
    """Whether the patterns of `homes` also match keys by their hash tags."""

    @classmethod
    def at_site(
        cls,
        identity: str,
        store_id: str,
        homes: Iterable[tuple[bytes, str]],
        places: Iterable[Place],
        *,
        covers_tags: bool,
    ) -> BackupRules:
        """Return the rules for a copy of what the site with this identity holds."""
        rules = cls(store_id, list(homes), [], [], covers_tags)
        for place in places:
            rules.places.append(Place(place.pattern, place.sites, place.strict))
            if identity not in place.holders:
                rules.lacking.append(place.pattern)
        return rules

    @cached_property
    def table(self) -> PlaceTable:
        """The table of places."""
        return PlaceTable(self.places)

    def pattern_of(self, key: bytes) -> bytes | None:
        """Return the pattern of a key's place, if the key has a place."""
        place = self.table.of(key)
        return None if place is None else place.pattern

    def lacking_places(self) -> list[Place]:
        """Return the places whose keys the copy does not have."""
        return [place for place in self.places if place.pattern in self.lacking]

    def having(self, patterns: Iterable[bytes]) -> BackupRules:
        """Return the rules for this copy together with the keys of these patterns."""
        added = set(patterns)
        return msgspec.structs.replace(self, lacking=[each for each in self.lacking if each not in added])

    def fields(self) -> dict[bytes, bytes]:
        """Return the auxiliary fields for a file. A store without homes and places needs none."""
        return {FIELD: VERSION.to_bytes() + msgspec.msgpack.encode(self)} if self.homes or self.places else {}


def rules_in(fields: Mapping[bytes, bytes], title: str) -> BackupRules | None:
    """Return the rules among the auxiliary fields of the file `title`, if it has some. Raises `StoreError`."""
    if (field := fields.get(FIELD)) is None:
        return None
    if field[:1] > VERSION.to_bytes():
        raise StoreError(f"{title} has homes and places in version {field[0]}, or is damaged: upgrade causalcast")
    try:
        return msgspec.msgpack.decode(field[1:], type=BackupRules)
    except msgspec.DecodeError, UnicodeDecodeError:
        raise StoreError(f"{title} is damaged in its tables of homes and places") from None


def listed(places: Iterable[Place]) -> str:
    """Return places for a message."""
    return " ".join(map(describe, places))
