"""This module carries out `causalcast store import` and `export`, and opens the files of `--restore`."""

import contextlib
import os
import signal
import ssl
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qs, urlencode

from causalcast import Group
from causalcast.cli.common.errors import CommandError
from causalcast.runtime.hosts.state import State, StateTable
from causalcast.runtime.journal.reading import SQLITE_MAGIC, read_rows
from causalcast.store.data.replication.replica import BATCH_BYTES
from causalcast.store.migration.copying import Target, check_rules, copy, fetch, save
from causalcast.store.migration.following import follow
from causalcast.store.migration.report import Report
from causalcast.store.migration.sources import (
    Combined,
    JournalRows,
    KeySelection,
    KeySource,
    RdbFile,
    Running,
    report_lacking,
)
from causalcast.store.patterns import MAX_PATTERN_BYTES
from causalcast.store.server.recovery.restoring import Restore, must_restore


class Migration(NamedTuple):
    """The options of one copy. `other` is the Redis or file, and `site` the site's URL."""

    other: str
    site: str
    selection: KeySelection
    from_journal: Path | None
    follow: bool
    partial: bool
    only_missing: bool


def selection(database: int | None, patterns: list[str]) -> KeySelection:
    """Return the keys that `--db` and `--match` choose."""
    for pattern in patterns:
        if len(os.fsencode(pattern)) > MAX_PATTERN_BYTES:
            raise CommandError(f"--match: {pattern!r:.100} is longer than {MAX_PATTERN_BYTES} bytes", 2)
    return KeySelection(database, list(map(os.fsencode, patterns)))


def with_tls(url: str, *, authority: Path | None, certificate: Path | None, key: Path | None) -> str:
    """Return a `rediss://` URL with these files as redis-py's options, unless it names its own, or else `url`.

    Raises `CommandError` if the files cannot be used.
    """
    if not url.startswith("rediss://") or not (authority or certificate or key):
        return url
    if key and not certificate:
        raise CommandError("--tls-key needs --tls-certificate", 2)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if authority:
            context.load_verify_locations(authority)
        if certificate:
            context.load_cert_chain(certificate, key, password="")
    except OSError as error:
        names = ", ".join(str(path) for path in (authority, certificate, key) if path)
        advice = "give PEM files, the key unencrypted"
        raise CommandError(f"cannot use {names} for TLS: {error.strerror}; {advice}", 2) from None
    own = parse_qs(url.partition("?")[2])
    files = {"ssl_ca_certs": authority}
    if "ssl_certfile" not in own:
        files |= {"ssl_certfile": certificate, "ssl_keyfile": key}
    added = urlencode({name: path for name, path in files.items() if path and name not in own})
    return f"{url}{'&' if '?' in url else '?'}{added}"


def open_file(path: Path, chosen: KeySelection) -> KeySource:
    """Return the keys of an RDB file or a journal."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:  # a pipe would wait for its writer
            if not path.is_file() or file.read(len(SQLITE_MAGIC)) != SQLITE_MAGIC:
                return RdbFile(file, str(path), chosen)
    except OSError as error:
        # What is no file may be a URL with a password and without its beginning.
        name = str(path).rpartition("@")[2]
        raise CommandError(f"cannot read {name}: {error.strerror}; give a file, or redis://HOST:PORT", 2) from None
    identities: list[str] = []
    state = read_state(path, identities.append)
    return JournalRows(state, identities[0], str(path), chosen)


def read_state(journal: Path, on_identity: Callable[[str], object] = str) -> State:
    """Return the rows of a journal that no process has open, as `read_rows` finds them. Raises `JournalError`."""
    table = StateTable()
    table.load(read_rows(journal, on_identity))
    return State(table)


def prepare_restore(
    files: list[Path], journal: Path | None, chosen: KeySelection, open_group: Callable[[], Group], *, partial: bool
) -> Restore | None:
    """Check a site's journal, and all of the files of `--restore` if there are some, before anything is written."""
    if not must_restore(journal, files, chosen):
        return None
    sources = [open_file(file, chosen) for file in files]
    source = Combined(sources) if len(sources) > 1 else sources[0]
    group = open_group()
    value_limit = group.payload_limit - 2 * BATCH_BYTES
    return Restore(source, chosen, group.name, journal, value_limit, partial=partial, files=files)


def run(direction: str, options: Migration) -> bool:
    """Make the copy and print its result; returns whether everything has arrived."""
    _check(direction, options)
    report = Report(lambda text: print(f"causalcast: {text}", file=sys.stderr, flush=True), partial=options.partial)
    origin, destination = (options.other, options.site)[:: 1 if direction == "import" else -1]
    with contextlib.ExitStack() as exits:
        if options.from_journal or not _is_url(origin):
            source = open_file(options.from_journal or Path(origin), options.selection)
        elif _is_url(destination):
            source = exits.enter_context(contextlib.closing(Running(origin, options.selection, report)))
        else:
            source = fetch(origin, Path(destination).parent, options.selection, report)
        if not _is_url(destination):
            count = save(source, Path(destination), report)
        else:
            target = Target(destination, report)
            exits.callback(target.server.close)
            if options.follow and isinstance(source, Running):
                count = follow(source, target, report, exits.enter_context(_stopping()))
            else:
                check_rules(source, options.selection, target, report, partial=options.partial)
                count = copy(source, target, report, partial=options.partial, replace=not options.only_missing)
        report_lacking(source, options.selection, report)
    print(f"{direction}ed {count:,} keys")
    if report.problems:
        report.say(f"the copy is not complete; problems named above: {len(report.problems):,}")
    return not report.problems


def _is_url(text: str) -> bool:
    return "://" in text


def _check(direction: str, options: Migration) -> None:
    """Raise `CommandError` if the options of an import or export do not go together."""
    if not options.other:
        raise CommandError(f"name the Redis or file: causalcast store {direction} redis://HOST:PORT, or FILE.rdb", 2)
    if not _is_url(options.site):
        raise CommandError("--site is a URL, such as redis://HOST:PORT", 2)
    imports_running_redis = direction != "export" and _is_url(options.other)
    if options.follow and (not imports_running_redis or options.only_missing):
        raise CommandError("--follow is for importing a running Redis, and does not go with --only-missing", 2)
    if options.from_journal and direction == "import":
        raise CommandError("--from-journal is for export; to import a journal, name it as the file", 2)
    if direction == "export" and not _is_url(options.other):
        path = Path(options.other)
        if path.suffix != ".rdb" or options.only_missing:
            raise CommandError("export writes to redis://HOST:PORT, or without --only-missing to a FILE.rdb", 2)
        if options.from_journal and path.resolve() == options.from_journal.resolve():
            raise CommandError(f"{path} is the file that is read; name another", 2)


@contextlib.contextmanager
def _stopping() -> Iterator[threading.Event]:
    """The first SIGINT or SIGTERM sets the event, and a second one has its usual effect."""
    stop = threading.Event()

    def restore() -> None:
        for number, handler in before.items():
            signal.signal(number, handler)

    def ask_to_stop(*_: object) -> None:
        stop.set()
        restore()

    before = {number: signal.signal(number, ask_to_stop) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield stop
    finally:
        restore()
