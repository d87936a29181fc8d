"""This module reads, through a running site, the keys of the places that only other sites hold."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING

from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.data.operations import Place
from causalcast.store.errors import ReplyError
from causalcast.store.migration.report import Report
from causalcast.store.migration.rules import BackupRules, listed
from causalcast.store.migration.servers import RedisServer, as_dict, fields_of
from causalcast.store.resp import Arguments

if TYPE_CHECKING:
    from causalcast.store.migration.sources import Batch, KeySelection


def rules_of(server: RedisServer, report: Report | None = None) -> BackupRules | None:
    """Return the rules of a server, if it is a site that shows them. `report` learns of places that it hides."""
    (about,) = server.run([[b"INFO", b"causal"]])
    figures = fields_of(about) if isinstance(about, bytes) else {}
    if "places_elsewhere" not in figures:
        return None
    homes, places = server.run([[b"CAUSAL", b"HOMES"], [b"CAUSAL", b"PLACES"]])
    if not (isinstance(homes, list) and isinstance(places, list)):
        if report is not None and figures["places_elsewhere"] != "0":
            report.record_lacking(f"the places that {server.title} does not hold", "allow its user CAUSAL")
        return None
    rules = BackupRules("", [(row[b"pattern"], row[b"sites"].decode()) for row in map(as_dict, homes)], [], [])
    rules.covers_tags = figures.get("homes_cover_tags") == "1"
    for row in map(as_dict, places):
        if row[b"sites"]:  # else the place is only planned
            rules.places.append(Place(row[b"pattern"], tuple(row[b"sites"].decode().split(",")), bool(row[b"strict"])))
            if figures["site"].encode("latin-1") not in row[b"holders"].split(b","):
                rules.lacking.append(row[b"pattern"])
    return rules


class PlacesElsewhere:
    """The places that a site lacks by its `rules`. Those that are not strict can be read through it, key by key."""

    def __init__(self, site: RedisServer, rules: BackupRules, report: Report) -> None:
        self._site = site
        self._report = report
        self._wanted = [place for place in rules.lacking_places() if not place.strict]
        self._own_rules = rules
        self.rules = rules
        """After `batches` has ended: the rules for the site's keys together with those that `batches` has given."""

    def batches(self, selection: KeySelection) -> Iterator[Batch]:
        """Yield the selected keys. A place of which something cannot be read stays lacking."""
        by_sites: defaultdict[tuple[str, ...], list[Place]] = defaultdict(list)
        for place in filter(selection.may_have, self._wanted):
            by_sites[tuple(sorted(place.sites))].append(place)
        whole = []
        for places in by_sites.values():
            patterns = [place.pattern for place in places]
            try:
                for database in range(DATABASES) if selection.database is None else [selection.database]:
                    yield from self._read(database, patterns, selection)
            except ReplyError as error:
                self._report.say(f"{listed(places)} cannot be read through {self._site.title}: {error}")
            else:
                whole += patterns
        self.rules = self._own_rules.having(whole)

    def _read(self, database: int, patterns: Arguments, selection: KeySelection) -> Iterator[Batch]:
        """Yield the keys of places with the same holders. Raises `ReplyError`."""
        cursor = None
        holder = None
        while cursor != b"0":
            (reply,) = self._site.run([[b"CAUSAL", b"SCAN", cursor or b"0", *patterns]], database)
            if isinstance(reply, ReplyError):
                raise reply
            if holder not in {None, reply[2]}:
                raise ReplyError("their holder has changed meanwhile")
            cursor, keys, holder = reply
            if keys := [key for key in keys if selection.has(database, key)]:
                batch = dict(zip(keys, self._site.read(database, keys), strict=True))
                if errors := [found for found in batch.values() if isinstance(found, str)]:
                    raise ReplyError(errors[0])
                yield database, batch
