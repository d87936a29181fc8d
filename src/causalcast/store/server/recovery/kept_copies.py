"""This module keeps the files in which a site sets keys of places aside. `engine.places.custody` says when and why.

A file has the keys of one pattern. It is an RDB file, so `causalcast store import` and Redis read it, and its label is
an auxiliary field. All methods block, for a time that grows with the keys.

An example. paris holds the place `eu:*`. It is partitioned, runs `INCR eu:visits`, and is evicted meanwhile.

1. Before paris joins again, `set_aside` reads the rows of the incarnation that has ended, and writes the keys of `eu:*`
   to `journal.kept-HASH.rdb`. The hash is of the identity and the claim, so a second attempt replaces the same file.
2. The file's `Label` says which keys these are (the claim), has their checksum (the digest), and names the batch with
   the INCR. The group never got that batch, so it is also listed as a lost write. The file has its effect already:
   if the keys are given back, a replay must skip the batch, or the visit would count twice.
3. Suppose that the others gave `us:*` a place while paris was away. paris had those keys as every site has, but as a
   joiner it does not get them. It learns of the place only by the join, so `keep_newly_placed` then copies these keys
   from the previous journal into a second file.
"""

import contextlib
import hashlib
import logging
import mmap
import time
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

from causalcast import JournalError, Lost, State
from causalcast.store.data.database import Database
from causalcast.store.data.exchange.digests import Digests
from causalcast.store.data.exchange.portable import digest_of_groups, value_of
from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.data.operations import NEVER, LostId, Name, database_of, key_of
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.places.claims import PLACES_ROW, KeyClaim, Label, all_claims, claim_on, load_places
from causalcast.store.engine.places.directory import stored_places
from causalcast.store.engine.places.table import PlaceTable
from causalcast.store.errors import StoreError, shown
from causalcast.store.migration.files import publish
from causalcast.store.rdb import model, writing
from causalcast.store.rdb.reading import read_fields, read_file
from causalcast.support.whole_files import rename

logger = logging.getLogger("causalcast")

FIELD: Final = b"causalcast-kept"
VERSION: Final = b"\x01"
"""The first byte of the field. The rest is a `Label` in MessagePack, to which optional fields may be added."""
_DIGEST_BYTES: Final = 20


@dataclass(frozen=True)
class _FormerIncarnation:
    """What is remembered of an incarnation between its end and the join of the next one."""

    identity: str
    places: PlaceTable
    unconfirmed: Sequence[Lost]


class KeptCopies:
    """The files `JOURNAL.kept-*.rdb` of one site, over all its incarnations. Only their owner can read them."""

    def __init__(self, journal: Path, read_state: Callable[[Path], State]) -> None:
        """`read_state` returns the rows of a journal that is closed, or raises `JournalError`."""
        self._read_state = read_state
        self.journal = journal
        self._previous_journal = Path(f"{journal}.previous")
        self._former: _FormerIncarnation | None = None
        self._folder = journal.parent
        self._prefix = f"{journal.name}.kept-"
        self._labels: dict[str, Label | None] = {}

    def labels(self) -> dict[str, Label | None]:
        """Return the label of each file that is there now, or `None` if it is damaged or of a later release."""
        with contextlib.suppress(OSError):  # the folder cannot be listed now, so what is known stays
            paths = [each for each in self._folder.iterdir() if each.name.startswith(self._prefix)]
            known = self._labels
            self._labels = {
                str(path): known[str(path)] if str(path) in known else _label(path) for path in sorted(paths)
            }
        return dict(self._labels)

    def set_aside(self, identity: str, state: State, unconfirmed: Sequence[Lost]) -> None:
        """Write kept copies of the places in the rows of an incarnation that has ended. Raises `StoreError`."""
        self._former = _FormerIncarnation(identity, PlaceTable(stored_places(state)), unconfirmed)
        if PLACES_ROW in state:
            replica = SiteReplica(identity, state, 0, "")
            self.keep(replica, all_claims(replica), unconfirmed)

    def keep_newly_placed(self, joined: SiteReplica) -> None:
        """After a join, write kept copies of the keys that had no place at the former incarnation and have one now.

        The former incarnation had these keys as every site has, and a joiner does not get them. Their holders may be
        gone, as when all disks are restored to moments around a change of places. Only the join shows which keys these
        are, so they are read from the previous journal. If that fails, the journal itself is left to the operator.
        """
        former = self._former
        self._former = None
        if former is None or former.identity == joined.identity:
            return
        table = PlaceTable(load_places(joined).places)
        patterns = [pattern for pattern in table.by_pattern if former.places.source(pattern) is None]
        if not patterns:
            return
        try:
            replica = SiteReplica(former.identity, self._read_state(self._previous_journal), 0, "")
            if replica.store_id == joined.store_id:
                claims = [claim_on(pattern, table, load_places(replica), replica) for pattern in patterns]
                # An empty copy would bring back, empty, a place whose real holder is only away.
                with_keys = [claim for claim in claims if any(_claimed_names(_databases(replica), claim))]
                self.keep(replica, with_keys, former.unconfirmed)
        except (JournalError, StoreError) as error:
            logger.error("the keys that were given a place meanwhile cannot be saved: %s", error)
            self._keep_previous_journal(former.identity)

    def _keep_previous_journal(self, identity: str) -> None:
        """Rename the previous journal to a kept copy, which needs no room. It has no label, so it is reported."""
        unique = hashlib.blake2b(identity.encode(), digest_size=6).hexdigest()
        try:
            rename(self._previous_journal, self._folder / f"{self._prefix}{unique}.journal")
        except OSError as error:
            logger.error("copy %s to another disk: it cannot be renamed: %s", self._previous_journal, error.strerror)

    def keep(self, replica: SiteReplica, claims: Sequence[KeyClaim], unconfirmed: Sequence[Lost] = ()) -> None:
        """Write a file for each claim on a replica's keys. Raises `StoreError`."""
        databases = _databases(replica)
        for claim in claims:
            names = list(_claimed_names(databases, claim))
            label = Label(claim, _digest(databases, names), list(_applied(replica, claim, unconfirmed)))
            unique = hashlib.blake2b(msgspec.msgpack.encode((replica.identity, claim)), digest_size=6).hexdigest()
            path = self._folder / f"{self._prefix}{unique}.rdb"
            header = writing.header(
                int(time.time()),
                functions=False,
                field_deadlines=bool(replica.keyspace.expiring),
                fields={FIELD: VERSION + msgspec.msgpack.encode(label)},
            )
            try:
                publish(path, _with_trailer(chain([header], _records(databases, names))))
            except OSError as error:
                raise StoreError(
                    f"cannot keep the keys of '{shown(claim.pattern)}' in {path}: {error.strerror}; free some space"
                ) from None
            self._labels.pop(str(path), None)
            logger.info("%s has the keys of '%s' until a holder has shown them", path, shown(claim.pattern))

    def entries(self, file: str) -> Iterator[model.RdbKey]:
        """Yield the keys of a file. Raises `StoreError`, possibly after some of them; the file is then damaged."""
        try:
            with _mapped(file) as data:
                yield from (each for each in read_file(data) if isinstance(each, model.RdbKey))
        except (OSError, ValueError, model.RdbError) as error:
            self._labels[file] = None
            raise StoreError(f"{file} cannot be read: {error}") from None

    def remove(self, file: str) -> None:
        """Remove a file. One that stays is found and removed again."""
        with contextlib.suppress(OSError):
            Path(file).unlink()


@contextlib.contextmanager
def _mapped(file: str | Path) -> Iterator[mmap.mmap]:
    """Give the content of a file. Raises `OSError`, and `ValueError` if the file is empty."""
    with open(file, "rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
        yield data


def _label(path: Path) -> Label | None:
    """Return a file's label, or `None` if the file is damaged or of a later release."""
    with contextlib.suppress(OSError, ValueError, msgspec.DecodeError), _mapped(path) as data:
        field = read_fields(data).get(FIELD, b"")
        if field.startswith(VERSION):
            return msgspec.msgpack.decode(field.removeprefix(VERSION), type=Label)
    return None


def _databases(replica: SiteReplica) -> list[Database]:
    return [Database(replica, number, lambda *_: None) for number in range(DATABASES)]


def _claimed_names(databases: list[Database], claim: KeyClaim) -> Iterator[Name]:
    return (name for db in databases for name in db.values if claim.has_key(name))


def _digest(databases: list[Database], names: list[Name]) -> bytes:
    """Return a hash of these keys with their deadlines and consumer groups, whatever their order."""
    total = 0
    for name in names:
        db = databases[database_of(name)]
        total ^= int.from_bytes(db.digest(name)) ^ digest_of_groups(db.values[name], name)
    return total.to_bytes(_DIGEST_BYTES) if names else b""


def _records(databases: list[Database], names: list[Name]) -> Iterator[bytes]:
    selected = None
    for name in names:
        db = databases[database_of(name)]
        key = key_of(name)
        if db is not selected:
            selected = db
            yield writing.select(db.number)
        if value := value_of(db, key):
            deadline = db.deadline(key)
            yield writing.record(key, value, None if deadline == NEVER else deadline)


def _with_trailer(pieces: Iterable[bytes]) -> Iterator[bytes]:
    checksum = 0
    for piece in pieces:
        checksum = model.crc64(piece, checksum)
        yield piece
    yield writing.trailer(checksum)


def _applied(replica: SiteReplica, claim: KeyClaim, unconfirmed: Sequence[Lost]) -> Iterator[LostId]:
    """Yield those of the unconfirmed batches that a replica has applied, and that a replay must not repeat.

    A batch for holders must be skipped if it writes any claimed key. A batch for all sites may also write keys that
    still have no place. It is skipped only if it writes none of those, since they would else be lost.
    """
    written = Digests(replica.keyspace).written
    for lost in unconfirmed:
        origin, counter = lost.dot
        if counter > replica.timeline.seen.get(origin, 0):
            continue
        are_claimed = [claim.has_key(name) for name in written(lost.payload).names]
        if any(are_claimed) and (lost.to is not None or all(are_claimed)):
            yield origin, counter, zlib.crc32(lost.payload)
