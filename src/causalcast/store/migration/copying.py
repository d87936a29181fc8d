"""This module copies a source once: into a running server, where it is then compared, or into a file."""

import contextlib
import math
import re
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Final

from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.errors import ReplyError, StoreError, shown
from causalcast.store.migration.elsewhere import PlacesElsewhere, rules_of
from causalcast.store.migration.files import publish
from causalcast.store.migration.key_set import KeySet
from causalcast.store.migration.replication import receive_snapshot
from causalcast.store.migration.report import Report
from causalcast.store.migration.rules import BackupRules, listed
from causalcast.store.migration.servers import RETRY_S, Found, LinkLostError, RedisServer, fields_of, printable
from causalcast.store.migration.sources import Batch, Combined, JournalRows, KeySelection, KeySource, RdbFile, Running
from causalcast.store.migration.writes import atomically, commands, difference, loss, refusal
from causalcast.store.rdb import writing
from causalcast.store.rdb.model import RdbKey, RdbLibrary, crc64
from causalcast.store.resp import Arguments, Reply

INEXACT_MS: Final = 2000
"""Deadlines count as equal within this where a server tells only the time that is left."""
WRITE_ATTEMPTS: Final = 4
"""The attempts at one batch. A site answers with -LOADING or a closed connection while a home is slow or moves."""
NO_PROGRESS_S: Final = 60.0
"""For so long a copy repeats a write that a full backlog refuses, while the sites that fill it take nothing."""
_FULL_BACKLOG: Final = re.compile(r"\bBACKLOG no more can be kept for (.+?): ")


class Target:
    """A server that takes a copy. With a database in its URL, it takes one database of the source there."""

    def __init__(self, url: str, report: Report) -> None:
        self.server = RedisServer(url)
        self._report = report
        (reply,) = self.server.run([[b"CONFIG", b"GET", b"proto-max-bulk-len"]])
        self.value_limit = int(reply[1]) if isinstance(reply, list) and reply else math.inf
        """The size of the largest string that the server takes, as far as it tells."""
        self._found: defaultdict[int, KeySet] = defaultdict(KeySet)

    @property
    def found(self) -> int:
        """The number of keys that `compare` has found at both the source and this server."""
        return sum(map(len, self._found.values()))

    def has_found(self, database: int, key: bytes) -> bool:
        """Return whether a key counts in `found`."""
        return key in self._found[database]

    def forget_found(self) -> None:
        """Begin the count of `found` anew."""
        self._found.clear()

    def database(self, source_database: int) -> int:
        """Return the database of this server that takes the keys of a database of the source."""
        return source_database if self.server.database is None else self.server.database

    def require_one(self, databases: Iterable[int], title: str) -> None:
        """Raise `StoreError` if several databases would be mixed in one."""
        if self.server.database is not None and len(set(databases)) > 1:
            raise StoreError(f"{title} has several databases: choose one with --db, or name none in the other URL")

    def require_other(self, source: Running) -> dict[int, int]:
        """Raise `StoreError` unless `source` can be copied here; returns the sizes of its databases."""
        sizes: dict[int, int] = {}
        for server in source.servers:
            sizes |= {db: sizes.get(db, 0) + keys for db, keys in source.sizes(server).items()}
            is_same = server.info(b"server").get("run_id") == self.server.info(b"server").get("run_id")
            if is_same and self.server.database in {None, source.selection.database, *sizes}:
                raise StoreError(
                    f"{source.title} and {self.server.title} are the same server: give the site's URL as --site"
                )
        self.require_one(sizes, source.title)
        return sizes

    def present(self, database: int, keys: Arguments) -> set[bytes]:
        """Return which of `keys` exist in this database of the target."""
        replies = self.server.run([[b"EXISTS", key] for key in keys], self.database(database))
        return {key for key, reply in zip(keys, replies, strict=True) if reply == 1}

    def write(self, database: int, batch: dict[bytes, Found]) -> int:
        """Replace keys, and remove those that are `None`; returns how many it has written."""
        requests: dict[bytes, list[Arguments]] = {}
        for key, found in batch.items():
            writable, problem = (True, "") if found is None else loss(found, self.value_limit)
            self._report.record((database, key), problem)
            if found is None:
                requests[key] = [[b"DEL", key]]
            elif writable and isinstance(found, RdbKey):
                requests[key] = atomically(commands(found, from_redis_7=self.server.has_exact_deadlines))
        count = len(requests)
        for key, error in zip(requests, self.run_each([*requests.values()], self.database(database)), strict=True):
            if error:
                self._report.record((database, key), f"is not copied, or not whole: {error}")
                count -= 1
        return count

    def run_each(self, requests: list[list[Arguments]], database: int | None = None) -> list[ReplyError | None]:
        """Run requests that do not depend on each other and can be repeated, and return the first error of each.

        A request is a transaction, or a series of commands. All go in one pipeline at first. Those that meet a full
        backlog are then repeated alone. To repeat them all would fill the backlog again with what has arrived already.
        Raises `StoreError` if the backlog stays full.
        """
        replies = iter(self._insist(self.server.run, list(chain.from_iterable(requests)), database))
        errors = []
        for request in requests:
            own = list(islice(replies, len(request)))
            if _slow_sites(own):
                own = self._insist(self._run_in_turn, request, database)
            errors.append(refusal(own))
        return errors

    def _insist(
        self, run: Callable[[list[Arguments], int | None], list[Reply]], commands: list[Arguments], database: int | None
    ) -> list[Reply]:
        """Return the replies that `run` gets to `commands`, which replace whole keys and can therefore be repeated."""
        for _ in range(WRITE_ATTEMPTS - 1):
            try:
                replies = run(commands, database)
            except LinkLostError:
                self.server.connect()
                continue
            if not any(isinstance(each, ReplyError) and str(each).startswith("LOADING") for each in replies):
                return replies
        return run(commands, database)

    def _run_in_turn(self, request: list[Arguments], database: int | None) -> list[Reply]:
        """Run a request one command at a time, so that a key which is larger than the backlog gets through too."""
        units = [request] if request[0] == [b"MULTI"] else [[command] for command in request]
        return [reply for unit in units for reply in self._run_with_room(unit, database)]

    def _run_with_room(self, unit: list[Arguments], database: int | None) -> list[Reply]:
        """Repeat a command or a transaction while a full backlog refuses it, and the slow sites make progress."""
        retry_until = time.monotonic() + NO_PROGRESS_S
        lags: dict[str, int] = {}
        while sites := _slow_sites(replies := self.server.run(unit, database)):
            before = lags
            lags = self._lags(sites)
            if any(lag < before.get(name, 0) for name, lag in lags.items()):
                retry_until = time.monotonic() + NO_PROGRESS_S
            elif time.monotonic() >= retry_until:
                raise StoreError(
                    f"the copy is incomplete, since the backlog of {self.server.title} has been full for "
                    f"{NO_PROGRESS_S:g} s, in which {', '.join(sites)} took nothing: {refusal(replies)}; copy again"
                )
            if self._report.is_due():
                self._report.say(f"waiting for {', '.join(sites)} to catch up, since the backlog is full")
            time.sleep(RETRY_S)
        return replies

    def _lags(self, sites: list[str]) -> dict[str, int]:
        """Return by how many writes and bytes each of `sites` lags. Nothing is known of a user that may not ask."""
        (info,) = self.server.run([[b"INFO", b"causal"]])
        lines = fields_of(info).items() if isinstance(info, bytes) else ()
        links = [dict(re.findall(r"(\w+)=([^,]*)", text)) for name, text in lines if re.fullmatch(r"link\d+", name)]
        slow = (link for link in links if link["site"] in sites)
        return {
            f"{link['site']} {name}": int(link.get(name, 0)) for link in slow for name in ("lag_writes", "kept_bytes")
        }

    def compare(self, database: int, batch: dict[bytes, Found], *, exact: bool = True) -> Iterator[tuple[bytes, str]]:
        """Yield each key with how it differs here from what the source had."""
        slack = 0 if exact and self.server.has_exact_deadlines else INEXACT_MS
        copies = self.server.read(self.database(database), list(batch))
        for (key, original), copy in zip(batch.items(), copies, strict=True):
            if original is not None and isinstance(copy, RdbKey):
                self._found[database].add(key)
            yield key, difference(original, copy, slack)

    def load(self, libraries: list[RdbLibrary], *, replace: bool = True) -> None:
        """Load libraries of functions."""
        requests = [[[b"FUNCTION", b"LOAD", *[b"REPLACE"] * replace, library.code]] for library in libraries]
        for library, error in zip(libraries, self.run_each(requests), strict=True):
            if error and (replace or "already exists" not in str(error)):
                self._report.record(title_of(library), f"is left behind: {error}")

    def compare_libraries(self, libraries: list[RdbLibrary]) -> None:
        """Report the libraries of functions that this server lacks."""
        with contextlib.suppress(PermissionError):  # a user that may load them need not be able to list them
            present = self.server.libraries() if libraries else []
            for library in libraries:
                if library not in present and title_of(library) not in self._report.problems:
                    self._report.record(title_of(library), "is missing from the copy")


def _slow_sites(replies: list[Reply]) -> list[str]:
    """Return the sites for which the backlog is full, if that is the first error among `replies`."""
    found = _FULL_BACKLOG.search(str(refusal(replies) or ""))
    return found[1].split(", ") if found else []


def title_of(library: RdbLibrary) -> str:
    """Return how a report names a library."""
    return f"the library {printable(library.code.splitlines()[0] if library.code else b'')!r}"


def check(source: KeySource, value_limit: float, report: Report, *, remapped: bool = False) -> dict[int, int]:
    """Read all of a source, and report what the store cannot keep; returns the sizes of its databases."""
    sizes: dict[int, int] = {}
    for database, batch in source.batches():
        sizes[database] = sizes.get(database, 0) + len(batch)
        for key, found in batch.items():
            assert found is not None
            problem = loss(found, value_limit)[1]
            if database >= DATABASES and not remapped:
                problem = f"is left behind: the store has {DATABASES} databases"
            report.record((database, key), problem.replace("is ", "would be ", 1))
        report.progress("checked", sum(sizes.values()))
    return sizes


def require_whole(source: KeySource, report: Report) -> None:
    """Raise `StoreError` if `check` has found a problem."""
    if report.problems:
        raise StoreError(
            f"{len(report.problems):,} of the keys in {source.title} cannot be kept whole, so nothing was written; "
            "give --partial to copy what can be kept"
        )


def check_rules(source: KeySource, selection: KeySelection, target: Target, report: Report, *, partial: bool) -> None:
    """Name the homes and places of a file that the site which takes it lacks.

    Raises `StoreError` for a strict place, whose keys would reach sites that must never have them, unless `partial`.
    """
    if source.is_live or source.rules is None or (own := rules_of(target.server)) is None:
        return
    for pattern, home in source.rules.homes:
        if pattern not in dict(own.homes):
            row = f"the home {shown(pattern)!r}={home}" if home else f"the free pattern {shown(pattern)!r}"
            report.say(f"{source.title} has {row}, and the store has not; see CAUSAL {'HOME' if home else 'FREE'}")
    for place in source.rules.places:
        found = own.table.source(place.pattern)
        is_missing = found is None or (place.strict and not found.strict)
        may_bring_keys = place.pattern not in source.rules.lacking and selection.may_have(place)
        if is_missing and may_bring_keys:
            text = f"{source.title} has the place {listed([place])}, and the store has not"
            if place.strict and not partial:
                raise StoreError(f"{text}: make it with CAUSAL PLACE, or give --partial to copy the keys without it")
            report.say(f"{text}; see CAUSAL PLACE")


def copy(source: KeySource, target: Target, report: Report, *, partial: bool = False, replace: bool = True) -> int:
    """Copy all keys over those of the same names, and return how many a comparison finds. Raises `StoreError`.

    Unless `partial`, nothing is written of a file of which something cannot be kept. Without `replace`, keys that the
    target has stay as they are; this takes memory for their names.
    """
    if isinstance(source, Running):
        sizes = target.require_other(source)
        exact = all(each.has_exact_deadlines for each in source.servers)
    else:
        sizes = check(source, target.value_limit, report, remapped=target.server.database is not None)
        exact = True
        target.require_one(sizes, source.title)
        if not partial:
            require_whole(source, report)
    total = sum(sizes.values())
    done = 0
    spared: set[tuple[int, bytes]] = set()
    for database, batch in source.batches():
        done += len(batch)
        target.require_one([*sizes, database], source.title)  # the sizes lack the places of other sites
        present = () if replace else target.present(database, list(batch))
        spared.update((database, key) for key in present)
        target.write(database, {key: each for key, each in batch.items() if each and key not in present})
        report.progress("copied", done, total)
    target.load(source.libraries(), replace=replace)
    done = 0
    for database, batch in source.batches():
        done += len(batch)
        due: dict[bytes, Found] = {key: each for key, each in batch.items() if each and (database, key) not in spared}
        for key, problem in target.compare(database, due, exact=exact):
            if not problem or (database, key) not in report.problems:
                report.record((database, key), problem)
        report.progress("compared", done, total)
    if isinstance(source, Running):
        source.check_layout()
    return target.found


def save(source: KeySource, path: Path, report: Report) -> int:
    """Write a source that is not live as an RDB file; returns the number of keys. Raises `StoreError`."""
    count = 0

    def counted() -> Iterator[Batch]:
        nonlocal count
        for database, batch in source.batches():
            yield database, batch
            count += len(batch)
            report.progress("written", count)

    if not isinstance(source, JournalRows):
        check(source, math.inf, report)
        require_whole(source, report)
    write_file(path, counted(), source.libraries(), source.rules)
    return count


def write_file(path: Path, batches: Iterable[Batch], libraries: list[RdbLibrary], rules: BackupRules | None) -> None:
    """Write keys as an RDB file. Raises `StoreError`."""
    try:
        publish(path, _pieces(batches, libraries, rules))
    except OSError as error:
        raise StoreError(f"cannot write {path}: {error.strerror}") from None


def _pieces(batches: Iterable[Batch], libraries: list[RdbLibrary], rules: BackupRules | None) -> Iterator[bytes]:
    """Yield an RDB file."""

    def body() -> Iterator[bytes]:
        yield writing.header(int(time.time()), functions=bool(libraries), fields=rules.fields() if rules else None)
        yield b"".join(writing.library(library.code) for library in libraries)
        selected = None
        for database, batch in batches:
            if selected != database:
                selected = database
                yield writing.select(database)
            entries = [each for each in batch.values() if isinstance(each, RdbKey)]
            yield b"".join(writing.record(each.key, each.value, each.deadline) for each in entries)

    checksum = 0
    for piece in body():
        checksum = crc64(piece, checksum)
        yield piece
    yield writing.trailer(checksum)


def fetch(url: str, folder: Path, selection: KeySelection, report: Report) -> KeySource:
    """Return a backup of a running site, with the places of other sites that can be read through it.

    The keys lie in files without a name in `folder`. Raises `StoreError`.
    """
    with contextlib.closing(RedisServer(url)) as server:
        if server.database is not None:
            selection = selection._replace(database=server.database)
        try:
            backup = _fetch_backup(server, folder, selection, report)
            server.connect()  # a site disconnects after its backup
            if backup.rules is None:  # it has no homes and places, or its release writes none into backups
                backup.rules = rules_of(server, report)
            if backup.rules is None or not backup.rules.lacking:
                return backup
            return Combined([backup, _fetch_elsewhere(server, backup.rules, folder, selection, report)])
        except OSError as error:
            raise StoreError(f"cannot write in {folder}: {error.strerror}") from None


def _fetch_backup(server: RedisServer, folder: Path, selection: KeySelection, report: Report) -> RdbFile:
    with tempfile.TemporaryFile(dir=folder) as file:
        server.ask(b"REPLCONF", b"rdb-only", b"1")
        server.socket.sendall(b"SYNC\r\n")
        receive_snapshot(server, file, lambda size: report.is_due() and report.say(f"received {size:,} bytes"))
        return RdbFile(file, f"the backup of {server.title}", selection)


def _fetch_elsewhere(
    server: RedisServer, rules: BackupRules, folder: Path, selection: KeySelection, report: Report
) -> RdbFile:
    """Return the keys of the places that a site lacks, with rules that say which of them are whole."""
    elsewhere = PlacesElsewhere(server, rules, report)
    with tempfile.TemporaryFile(dir=folder) as file:
        file.writelines(_pieces(_once_each(elsewhere.batches(selection)), [], None))
        file.flush()
        fetched = RdbFile(file, "the keys of other sites", selection)
    fetched.rules = elsewhere.rules
    return fetched


def _once_each(batches: Iterable[Batch]) -> Iterator[Batch]:
    """Leave out the keys that a scan has given before, since Redis refuses a file that has a key twice."""
    seen: defaultdict[int, KeySet] = defaultdict(KeySet)
    for database, batch in batches:
        yield database, {key: found for key, found in batch.items() if key not in seen[database]}
        for key in batch:
            seen[database].add(key)
