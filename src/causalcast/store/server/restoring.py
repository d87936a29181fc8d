"""This module fills a new store from a backup, before its first site serves clients.

While that is under way, a file `JOURNAL.restoring` stands beside the journal. A site that finds it does not start on
the half of the data: it begins the restore anew, or is refused.
"""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from causalcast.store.engine.client import Client
from causalcast.store.errors import ReplyError, StoreError
from causalcast.store.rdb.model import Entry
from causalcast.store.table import find
from causalcast.store.transfer.copying import check, require_whole, title_of
from causalcast.store.transfer.files import publish
from causalcast.store.transfer.report import Report
from causalcast.store.transfer.writes import commands, loss, now_ms

if TYPE_CHECKING:
    from causalcast.store.resp import Arguments
    from causalcast.store.server.site import Site
    from causalcast.store.transfer.sources import Source

logger = logging.getLogger("causalcast")

TURN_S: Final = 0.05


def _marker(journal: Path) -> Path:
    return Path(f"{journal}.restoring")


def check_journal(journal: Path | None, *, restores: bool) -> None:
    """Raise `StoreError` if a restore would replace a store, or a start would serve a restore that was cut short."""
    if journal is None:
        return
    if not restores and _marker(journal).exists():
        raise StoreError(
            f"the restore into {journal} was cut short: give --restore again, or remove that journal with its -wal, "
            "-tail and .restoring"
        )
    if restores and journal.exists() and not _marker(journal).exists():
        raise StoreError(
            f"--restore founds a new store, and {journal} holds one: start without --restore, name a new --journal, "
            "or write the backup into the running store with `causalcast store import`"
        )


class Restore:
    """A source that has been read whole, and can be kept; with `partial`, as far as it can. Raises `StoreError`."""

    def __init__(self, source: Source, journal: Path | None, value_limit: int, *, partial: bool) -> None:
        self._source, self._partial, self._marker = source, partial, journal and _marker(journal)
        self._report = Report(lambda text: logger.warning("%s", text))
        self._total = sum(check(source, value_limit, self._report).values())
        if not partial:
            require_whole(source, self._report)

    def begin(self) -> None:
        """Mark the journal; call this before it is made."""
        try:
            if self._marker:
                publish(self._marker, ())
        except OSError as error:
            raise StoreError(f"cannot write {self._marker}: {error.strerror}") from None

    async def fill(self, site: Site) -> None:
        """Write all keys, and bring them to the disk. Homes and `maxmemory` do not apply."""
        engine, report, count = site.engine, self._report, 0
        client, turn_ends = Client(engine, engine.users.default), 0.0

        async def run(*requests: Arguments) -> ReplyError | None:
            nonlocal turn_ends
            for request in requests:
                if time.monotonic() > turn_ends:
                    site.flush()
                    await site.group.commit()
                    await asyncio.sleep(0)
                    await site.group.wait_for_room()
                    engine.replica.now, turn_ends = now_ms(), time.monotonic() + TURN_S
                engine.make_way()
                if isinstance(reply := engine.call(client, find(request), request), ReplyError):
                    return reply
            return None

        for db in engine.databases:
            db.flush()  # what an attempt that was cut short has left
        for database, batch in self._source.batches():
            if await run([b"SELECT", b"%d" % database]):
                continue
            for key, entry in batch.items():
                if isinstance(entry, Entry) and loss(entry)[0]:
                    held = engine.places.has(client.db.name(key))
                    if error := await run(*commands(entry)) if held else f"{engine.name} does not hold its place":
                        report.note((database, key), f"is not copied, or not whole: {error}")
                    count += not error
            report.progress("restored", count, self._total)
        for library in self._source.libraries():
            if error := await run([b"FUNCTION", b"LOAD", library.code]):
                report.note(title_of(library), f"is left behind: {error}")
        if report.problems and not self._partial:
            raise StoreError(f"{self._source.title} cannot be kept whole; give --partial to restore what can be kept")
        await site.replicas(client, 0, 0)  # as WAIT 0, which waits for the disk
        if self._marker:
            self._marker.unlink()
        logger.info("%s has restored %s keys from %s", engine.name, f"{count:,}", self._source.title)
        del self._source  # that of a journal is as large as the site
        if 0 < engine.config.maxmemory < engine.used_memory:
            logger.warning("the data takes %s bytes, which is more than maxmemory", f"{engine.used_memory:,}")
