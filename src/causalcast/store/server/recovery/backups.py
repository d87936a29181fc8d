"""This module makes the backups of a running site: on request, by schedule, and for `redis-cli --rdb`.

A snapshot is encoded in short turns of the event loop, and threads do all that waits for the disk. A forked copy of the
process finishes what no short turn can: large collections, and keys that are written faster than they are encoded.
Forking for the whole backup, as Redis does, would double the memory, since Python writes to each object that it reads.

A turn takes 2 to 8 ms, and a key that a client writes meanwhile is encoded again. The child writes collections of
over 4,000 elements or 1 MiB, and streams of over an eighth of that size. It also finishes the backup if clients write
faster than the site encodes for 30 rounds. The fork pauses the site for a time that grows with the site's memory.
"""

import asyncio
import contextlib
import errno
import gc
import logging
import math
import os
import signal
import tempfile
import threading
import time
import warnings
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, NoReturn

from causalcast.datatypes.comparing.comparison import Written
from causalcast.store.data.exchange.digests import Digests
from causalcast.store.data.exchange.snapshot import SEGMENT_BYTES, BackupSnapshot, Merge
from causalcast.store.engine.client import Client
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.places.directory import PlaceDirectory
from causalcast.store.errors import ReplyError
from causalcast.store.migration.rules import BackupRules, listed
from causalcast.store.rdb.writing import HEADER_BYTES, SITE, is_own
from causalcast.store.resp import Reply, Several
from causalcast.store.server.recovery import group_memory
from causalcast.store.server.recovery.backup_names import BackupNames
from causalcast.store.server.recovery.restore_record import publish_backup
from causalcast.support.waiting import poll_until, result_of

logger = logging.getLogger("causalcast")

LEAST_TURN_S: Final = 0.002
MOST_TURN_S: Final = 0.008
"""A turn takes as long as the site's other work since the last one, within these bounds."""
MAX_ROUNDS: Final = 30
"""After so many rounds over the keys that were written meanwhile, a forked copy finishes the snapshot."""
COUNTED_CHANGES: Final = 100_000
"""Writes are counted up to this, or to the schedule's largest count, since counting takes time from each."""
SMALL_BATCH_BYTES: Final = 1024
COUNTED_AT_ONCE: Final = 100
"""The writes of so many small batches are counted together, which is cheaper than between the requests of a client."""
RETRY_S: Final = 60.0
"""The schedule waits so long after a backup that has failed."""
TICK_S: Final = 1.0


class _NearLimitError(OSError):
    """The child of a backup must end, or Linux would end the site with it."""


class _Moment(NamedTuple):
    """The time, count of changes and rules at the moment that a snapshot shows."""

    second: int
    changes: int
    """The count of changes that the snapshot includes."""
    rules: BackupRules


class Backups:
    """The backups of one incarnation of a site, one at a time. `run` must be running.

    Invariant: while a snapshot is encoded, it is told of every write. So the file shows all keys as of one moment, the
    end of the encoding.
    """

    def __init__(self, core: SiteCore, places: PlaceDirectory, home_directory: HomeDirectory, journal: Path) -> None:
        self._journal = journal
        self._replica = core.replica
        self._config = core.config
        self._name = core.name
        self._names = BackupNames(core.name, journal)
        self._statistics = core.statistics
        self._places = places
        self._databases = core.databases
        self._writer = core.writer
        self._home_directory = home_directory
        self._digests = Digests(core.replica.keyspace)
        self._snapshot: BackupSnapshot | None = None
        self._turn = asyncio.Lock()
        self._wanted = asyncio.Event()
        self._requests: list[asyncio.Future[str]] = []
        """The futures of the SAVE commands that wait. Each gets the error of the next backup, or an empty text."""
        self._began: float | None = None
        """When the backup that is under way began; `None` if none is."""
        self._changes = sum(len(db.values) for db in core.databases)
        """The writes since the last backup. Those before this incarnation are unknown, so each key counts as one."""
        self._uncounted: list[bytes] = []
        """The batches that `_changes` lacks."""
        self._counted = COUNTED_CHANGES
        self._saves = 0
        self._keys = 0
        self._bytes = 0
        self._took = -1
        self._error = ""
        self._failed_at = -math.inf
        self.saved_s = 0
        """When the last backup was made, in seconds since 1970; 0 if there is none."""
        with contextlib.suppress(OSError):
            path = self._names.path_for(self._path)
            if not (_is_foreign(path) or self._names.is_anothers(path)):
                found = path.stat()
                self.saved_s = int(found.st_mtime)
                self._bytes = found.st_size
        self._since = time.monotonic() - (max(time.time() - self.saved_s, 0) if self.saved_s else 0)

    @property
    def _path(self) -> Path:
        return Path(self._config.dir, self._config.dbfilename)

    def file_name(self) -> str:
        """Return the name of the file that the next backup gets. This reads the beginning of that file."""
        with contextlib.suppress(OSError):  # the backup itself reports that
            return self._names.path_for(self._path).name
        return self._config.dbfilename

    def _write(self, path: Path, pieces: Iterable[bytes]) -> Path:
        """Write a backup, and return its path. Blocks, and raises `OSError`."""
        path = self._names.path_for(path)
        if kept := self._names.set_aside(path):
            logger.warning("%s was the backup of a site that does not run any more, and is now %s", path, kept)
        publish_backup(self._journal, path, pieces, self._config.backups_kept)
        return path

    def record(self, payload: bytes) -> None:
        """Count the writes of a batch that was sent or applied, and tell the snapshot of them."""
        if self._turn.locked() or self._began is not None:
            self.record_keys(self._digests.written(payload))
        elif self._changes < self._counted:
            self._uncounted.append(payload)
            if len(payload) > SMALL_BATCH_BYTES or len(self._uncounted) >= COUNTED_AT_ONCE:
                self._count_changes()

    def _count_changes(self) -> int:
        """Bring the number of writes since the last backup up to date, and return it."""
        for written in map(self._digests.written, self._uncounted):
            self._changes += len(written.names) + len(written.owners)
        self._uncounted.clear()
        return self._changes

    def record_keys(self, written: Written) -> None:
        """Count writes, and tell the snapshot of them. Those of a home's entry come here later than their batch."""
        self._changes += len(written.names) + len(written.owners)
        if self._snapshot is not None:
            self._snapshot.record(written)

    def report(self) -> dict[str, Any]:
        """Return the fields of INFO's section `persistence`."""
        return {
            "rdb_changes_since_last_save": self._count_changes(),
            "rdb_bgsave_in_progress": int(self._began is not None or self._wanted.is_set()),
            "rdb_last_save_time": self.saved_s,
            "rdb_last_bgsave_status": "err" if self._error else "ok",
            "rdb_last_bgsave_time_sec": self._took,
            "rdb_current_bgsave_time_sec": -1 if self._began is None else int(time.monotonic() - self._began),
            "rdb_saves": self._saves,
            "rdb_last_save_keys": self._keys,
            "rdb_last_save_bytes": self._bytes,
            "rdb_last_error": " ".join(self._error.replace(",", " ").split()),
        }

    def start(self, *, schedule: bool) -> str:
        """Carry out BGSAVE. Raises `ReplyError`."""
        if self._began is not None and not schedule:
            raise ReplyError("ERR Background save already in progress")
        self._wanted.set()
        return "Background saving started" if self._began is None else "Background saving scheduled"

    async def save(self) -> str:
        """Carry out SAVE: wait for a backup that begins after this call. Raises `ReplyError`."""
        self._requests.append(request := asyncio.get_running_loop().create_future())
        self._wanted.set()
        if error := await request:
            raise ReplyError(f"ERR {error}")
        return "OK"

    async def run(self) -> None:
        """Make the backups that are asked for or due, until cancelled."""
        try:
            if self.saved_s:
                self._names.lock(self._path.with_name(self.file_name()))
            await self._make_backups()
        finally:
            self._names.unlock()

    async def _make_backups(self) -> None:
        while True:
            self._names.unlock_if_deleted()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TICK_S):
                    await self._wanted.wait()
            now = time.monotonic()
            schedule = self._config.schedule
            self._counted = max([COUNTED_CHANGES, *(changes for _, changes in schedule)])
            made = self._count_changes()
            due = any(now - self._since >= seconds and made >= changes for seconds, changes in schedule)
            if self._wanted.is_set() or (due and now - self._failed_at >= RETRY_S):
                requests = self._requests
                self._requests = []
                self._began = now
                self._wanted.clear()
                if not requests and self.saved_s == int(time.time()):
                    await asyncio.sleep(1 - time.time() % 1)  # jobs wait for LASTSAVE to change
                await self._save(self._path)
                self._began = None
                self._took = int(time.monotonic() - now)
                for request in requests:
                    if not request.done():
                        request.set_result(self._error)

    async def _save(self, path: Path) -> None:
        """Write a backup to `path`. A failure is logged, and kept for INFO."""
        try:
            if await asyncio.to_thread(_is_foreign, path):
                raise FileExistsError(
                    errno.EEXIST, "no site wrote that file; move it elsewhere, or set dbfilename or dir"
                )
            async with self._spooled(path.parent) as (merge, moment):
                pieces = merge.pieces(moment.second, {SITE: self._names.mark} | moment.rules.fields())
                path = await _in_thread(partial(self._write, path), pieces)
            self._names.lock(path)
            self._bytes = path.stat().st_size
        except Exception as error:  # a backup that fails must not end the site
            self._failed_at = time.monotonic()
            self._error = f"cannot write the backup {path}: {_reason(error)}"
            logger.error("%s", self._error)
            return
        self._changes -= moment.changes
        self.saved_s = int(time.time())
        self._since = time.monotonic()
        self._saves += 1
        self._keys = merge.keys
        self._error = ""
        logger.info("%s has written the backup %s: %s keys", self._name, path, f"{merge.keys:,}")
        self._warn_of_places()

    def _warn_of_places(self) -> None:
        if lacking := self._rules().lacking_places():
            logger.warning("the backup lacks the keys of %s: back up a holder of each too", listed(lacking))

    async def send(self, client: Client) -> Reply:
        """Carry out SYNC: send a backup as a master sends one to a replica, and disconnect. Raises `ReplyError`."""
        folder = self._path.parent if os.access(self._path.parent, os.W_OK) else Path(tempfile.gettempdir())
        with contextlib.ExitStack() as files:
            try:
                file = files.enter_context(tempfile.TemporaryFile(dir=folder, buffering=0))
                async with _keeping_alive(client), self._spooled(folder) as (merge, moment):
                    await _in_thread(partial(_append, file), merge.pieces(moment.second, moment.rules.fields()))
            except OSError as error:
                raise ReplyError(f"ERR cannot write a backup in {folder}: {_reason(error)}") from None
            self._warn_of_places()
            await client.send_raw(b"$%d\r\n" % file.tell())
            file.seek(0)
            with contextlib.suppress(OSError):  # the client sees that the file is cut short
                while piece := await asyncio.to_thread(file.read, SEGMENT_BYTES):
                    await client.send_raw(piece)
        client.close()
        return Several()

    @contextlib.asynccontextmanager
    async def _spooled(self, folder: Path) -> AsyncIterator[tuple[Merge, _Moment]]:
        """Encode a snapshot into a file without a name in `folder`. Gives the reader of that file, and the moment."""
        async with self._turn:
            spool = await asyncio.to_thread(lambda: tempfile.TemporaryFile(dir=folder, buffering=0))  # noqa: SIM115
            try:
                snapshot, is_done = await self._encode_under_one_table(spool)
                moment = _Moment(int(time.time()), self._count_changes(), self._rules())
                if is_done and not snapshot.large:
                    await _in_thread(partial(_append, spool), list(snapshot.finish()))
                else:
                    await self._finish_in_copy(snapshot, spool)
                read = partial(os.pread, spool.fileno())
                size = os.fstat(spool.fileno()).st_size
                yield await _in_thread(lambda _: Merge(read, size), ()), moment
            finally:
                await asyncio.to_thread(spool.close)  # freeing a large file takes time

    def _rules(self) -> BackupRules:
        homes = self._home_directory.listed
        places = self._places.table.places
        covers_tags = self._home_directory.covers_tags
        replica = self._replica
        return BackupRules.at_site(replica.identity, replica.store_id, homes, places, covers_tags=covers_tags)

    async def _encode_under_one_table(self, spool: IO[bytes]) -> tuple[BackupSnapshot, bool]:
        """Return a snapshot and the result of `_encode`.

        The keys of a place arrive by no batch, so the snapshot begins anew after a change of places.
        """
        while True:
            places = self._places.table.places
            snapshot = BackupSnapshot(self._databases)
            self._snapshot = snapshot
            try:
                is_done = await self._encode(snapshot, spool)
            finally:
                self._snapshot = None
            if places == self._places.table.places:
                return snapshot, is_done
            spool.truncate(spool.seek(0))

    async def _encode(self, snapshot: BackupSnapshot, spool: IO[bytes]) -> bool:
        """Encode a snapshot in turns, and return at the moment that it shows. False says that writes have outrun it."""
        replica = self._replica
        rested = 0.0
        while True:
            self._writer.now()
            if replica.context is not None:  # its writes show already
                snapshot.record(self._digests.written(replica.payload()))
            if snapshot.rounds > MAX_ROUNDS:
                return False
            end = time.monotonic() + (MOST_TURN_S if snapshot.rounds else min(max(rested, LEAST_TURN_S), MOST_TURN_S))
            if snapshot.step(lambda end=end: time.monotonic() < end):  # type: ignore[misc]
                return True
            began = time.monotonic()
            segments = snapshot.segments
            snapshot.segments = []
            await (_in_thread(partial(_append, spool), segments) if segments else asyncio.sleep(LEAST_TURN_S))
            rested = time.monotonic() - began

    async def _finish_in_copy(self, snapshot: BackupSnapshot, spool: IO[bytes]) -> None:
        """Have a forked process, in which nothing changes, encode the rest of a snapshot. Raises `OSError`."""
        self._statistics.events["total_forks"] += 1
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of threads: it takes no lock
            child = os.fork()
        if not child:
            _finish(snapshot, spool)
        wait_status = 0

        def has_ended() -> bool:
            nonlocal wait_status
            ended_child, wait_status = os.waitpid(child, os.WNOHANG)
            return bool(ended_child)

        try:
            await poll_until(has_ended, check=_require_memory)
        except asyncio.CancelledError, _NearLimitError:
            os.kill(child, signal.SIGKILL)
            await asyncio.to_thread(os.waitpid, child, 0)
            raise
        if status := os.waitstatus_to_exitcode(wait_status):
            raise OSError(status, os.strerror(status) if status > 0 else f"its process was ended by signal {-status}")


def _require_memory() -> None:
    if group_memory.is_about_to_end_all():
        raise _NearLimitError(errno.ENOMEM, "the container is near its limit of memory; raise that limit")


def _is_foreign(path: Path) -> bool:
    """Whether another program's file has this name, such as the snapshot of a Redis that still runs."""
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        return not is_own(file.read(HEADER_BYTES))
    return False


def _finish(snapshot: BackupSnapshot, spool: IO[bytes]) -> NoReturn:
    """Finish a snapshot in a forked process, parted from its parent's ports and files.

    The exit status is an `errno`.
    """
    status = errno.EIO
    try:
        gc.disable()  # a collection would copy every page
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        os.closerange(0, spool.fileno())
        os.closerange(spool.fileno() + 1, max(map(int, os.listdir("/dev/fd"))) + 1)
        with contextlib.suppress(OSError):
            Path("/proc/self/oom_score_adj").write_bytes(b"1000")  # if memory runs out, Linux ends the copy first
        _append(spool, snapshot.finish())
        status = 0
    except MemoryError:
        status = errno.ENOMEM
    except OSError as error:
        status = error.errno or status
    finally:
        os._exit(status)


def _append(file: IO[bytes], pieces: Iterable[bytes]) -> None:
    with open(file.fileno(), "wb", buffering=SEGMENT_BYTES, closefd=False) as buffered:
        buffered.writelines(pieces)


async def _in_thread[T](work: Callable[[Iterator[bytes]], T], pieces: Iterable[bytes]) -> T:
    """Run `work` on `pieces`. If cancelled, make the next piece fail, and wait: its files are about to be closed."""
    cancelled = threading.Event()

    def guarded() -> Iterator[bytes]:
        yield from takewhile(lambda _: not cancelled.is_set(), pieces)
        if cancelled.is_set():
            raise InterruptedError

    job = asyncio.get_running_loop().run_in_executor(None, work, guarded())
    try:
        return await result_of(job)
    except asyncio.CancelledError:
        cancelled.set()
        await asyncio.gather(job, return_exceptions=True)
        raise


@contextlib.asynccontextmanager
async def _keeping_alive(client: Client) -> AsyncIterator[None]:
    """Return a block during which a client gets empty lines.

    A master of Redis sends them while it prepares its file, so that no time limit ends the wait.
    """

    async def send() -> None:
        while True:
            await asyncio.sleep(TICK_S)
            await client.send_raw(b"\n")

    sending = asyncio.create_task(send())
    try:
        yield
    finally:
        sending.cancel()


def _reason(error: Exception) -> str:
    return error.strerror if isinstance(error, OSError) and error.strerror else f"{error!r} (this is a defect)"
