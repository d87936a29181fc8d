"""This module has the table of places as a value: which place a key has, and what a change makes of the table."""

import re
from collections.abc import Iterable
from typing import Final

from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.data.operations import Name, Place, Publish, database_of, key_of
from causalcast.store.errors import ReplyError, shown
from causalcast.store.patterns import first_of, matcher

MAX_PLACES: Final = 256
MAX_LISTED: Final = 32
_SPECIAL: Final = re.compile(rb"[*?\[\\]")
_KEYSPACE = b"__keyspace@"
_KEYEVENT = b"__keyevent@"


class PlaceTable:
    """A table lists places in order. A key has the first whose pattern matches it, in every database."""

    def __init__(self, places: Iterable[Place] = ()) -> None:
        self.places = list(places)
        self.by_pattern = {each.pattern: each for each in self.places}
        self._first = first_of(self.by_pattern)

    def of(self, key: bytes) -> Place | None:
        """Return the place of a key, or `None` for one that every site holds."""
        found = self._first(key)
        return None if found is None else self.places[found]

    def of_name(self, name: Name) -> Place | None:
        """Return the place of the key with this name. Libraries of functions and hidden keys have no place."""
        return self.of(key_of(name)) if 0 <= database_of(name) < DATABASES else None

    def of_message(self, publish: Publish) -> Place | None:
        """Return the place of the key that a keyspace notification names. Other messages have none."""
        if publish.channel.startswith(_KEYSPACE):
            return self.of(publish.channel.partition(b":")[2])
        return self.of(publish.message) if publish.channel.startswith(_KEYEVENT) else None

    def after(self, updates: Iterable[Place]) -> PlaceTable:
        """Return the table with these places. One without sites is removed.

        A new pattern goes before the first `PREFIX*` that matches all its keys, or else last.
        """
        places = list(self.places)
        for place in updates:
            source = _source(places, place.pattern)
            at = len(places) if source is None else places.index(source)
            places[at : at + (source is not None and source.pattern == place.pattern)] = [place] * bool(place.sites)
        return PlaceTable(places)

    def source(self, pattern: bytes) -> Place | None:
        """Return the one place whose keys a change of a pattern moves; `None` stands for the keys that all hold."""
        return _source(self.places, pattern)


def _source(places: list[Place], pattern: bytes) -> Place | None:
    """Return the place with this very pattern, or else the first `PREFIX*` that matches all its keys."""
    same = (each for each in places if each.pattern == pattern)
    wider = (x for x in places if x.pattern == _head(x.pattern) + b"*" and _head(pattern).startswith(x.pattern[:-1]))
    return next(same, None) or next(wider, None)


def _head(pattern: bytes) -> bytes:
    """Return the beginning that all keys of a pattern have."""
    return _SPECIAL.split(pattern, 1)[0]


def check_sites(text: str) -> tuple[str, ...]:
    """Return the names in a list of sites. Raises `ValueError` if it is none."""
    sites = tuple(text.split(","))
    are_distinct_names = all(sites) and len(set(sites)) == len(sites) and text.split() == [text]
    if not are_distinct_names or len(sites) > MAX_LISTED:
        raise ValueError(f"{text!r:.100} is not a list of 1 to {MAX_LISTED} different sites, such as paris,london")
    return sites


def may_overlap(one: bytes, other: bytes) -> bool:
    """Whether a key may match both patterns. It is true unless their beginnings tell them apart."""
    heads = _head(one), _head(other)
    if heads[0] == one:
        return bool(matcher(other)(one))
    if heads[1] == other:
        return bool(matcher(one)(other))
    return max(heads).startswith(min(heads))


def overlap_error(place: bytes, home: bytes) -> ReplyError:
    """Return the error for a place and a home that `may_overlap`."""
    return ReplyError(
        f"ERR a key cannot have both a place and a home, and '{shown(place)}' and '{shown(home)}' may match the same: "
        "let the patterns begin differently. A place with one site is exact without a home"
    )
