"""This module keeps the store equal to a running Redis, as a replica does, until it is told to end.

Each command of the master's stream is run again at the store. Where that cannot give the same result, its keys become
*stale*: the command is unknown or refused there, or it meets a key that the store's clock has expired while the stream
was behind, or whose fields have deadlines. A stale key is read from the master together with the master's offset, and
commands up to that offset are skipped for it. A command that names a stale key makes its other keys stale.

Keys are compared while the stream goes on, so that a difference shows before the writers are stopped: all of them once,
then those that were written since. The last comparison trusts none of that, since a write that this module misreads is
also missing from its list of written keys. It scans both servers. A difference is reported and never mended, since the
store's own clients may have made it.

Copying every written key would cost the key's whole size for each push.

After SORT, PFADD, PFMERGE, PFCOUNT or a command that the store lacks, the import copies the whole key again instead
of repeating the command. That is slow for a large key which is written often, and until the copy is done, readers at
the store may see part of a transaction. SWAPDB cannot be followed, and is reported.
"""

import contextlib
import math
import threading
import time
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from itertools import chain, groupby, islice
from typing import Any, Final, NamedTuple

import causalcast.store.commands  # noqa: F401 - fills the table
from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.errors import ReplyError, StoreError
from causalcast.store.migration.copying import Target
from causalcast.store.migration.key_set import KeySet
from causalcast.store.migration.replication import MASTER_RETRY_S, PIECE_BYTES, ReplicationFeed
from causalcast.store.migration.report import DatabaseKey, Report
from causalcast.store.migration.servers import (
    KEYS_AT_ONCE,
    Found,
    LinkLostError,
    RedisServer,
    fields_of,
    milliseconds,
    printable,
    slot_of,
)
from causalcast.store.migration.sources import RdbFile, Running, living
from causalcast.store.migration.writes import refusal
from causalcast.store.rdb.model import RdbError, RdbKey
from causalcast.store.rdb.reading import read_payload
from causalcast.store.resp import Arguments
from causalcast.store.table import find
from causalcast.support.waiting import POLL_S

EXPIRY_MARGIN_MS: Final = 1000
"""A key with so little time left may expire between the question and the command after it."""
REFRESH_REST_S: Final = 0.1
COMPARE_REST_S: Final = 1.0
"""The rests after reading stale keys and after a pass of comparisons. The time that the work took is added."""
LAST_ROUNDS: Final = 5
"""How often, at the end, the master gets the chance to be quiet."""
QUIET_S: Final = 0.25
"""For how long the master must take no write to count as quiet."""

_IGNORED: Final = {b"ping", b"replconf", b"script"}
_REMOVALS: Final = {b"del", b"unlink"}
_RELATIVE: Final = {b"expire", b"pexpire", b"setex", b"psetex"}
"""Redis 6 passes these on as they came, and they would give later deadlines."""
_UNREPEATABLE: Final = {b"sort", b"pfadd", b"pfmerge", b"pfcount"}
"""SORT reads keys that it does not name. The same registers have several encodings, and copies must be equal."""
_GIVING_FIELD_DEADLINES: Final = {b"hexpire", b"hpexpire", b"hexpireat", b"hpexpireat", b"hgetex", b"hsetex"}
_GIVING_DEADLINES: Final = {b"expireat", b"pexpireat", b"getex", b"restore", b"rename", b"renamenx", b"set"}
_OF_PRODUCERS: Final = b"xidmprecord"
"""This command changes only what a stream remembers of its producers, which the store does not keep."""


class _PlannedCommand(NamedTuple):
    """A command that is to be run at the store."""

    database: int
    transaction: int
    """The offset of the EXEC of its transaction at the master, or 0 if it is in none."""
    command: Arguments
    keys: list[DatabaseKey]
    probed: Arguments
    """The keys of the command that may have expired at the store. Their time to live is asked for first."""


class _Shard:
    """The copy of one master.

    Invariant: a key that is not `stale` has had the master's commands up to `feed.applied`, and no later ones.
    """

    def __init__(self, master: RedisServer, source: Running, target: Target, report: Report) -> None:
        self.master = master
        self._source = source
        self._target = target
        self._report = report
        self.feed = ReplicationFeed(master)
        self.uncompared: set[DatabaseKey] = set()
        """The keys that have been written since they were last compared."""
        self.stale: dict[DatabaseKey, float] = {}
        """For each key, the offset up to which the store has its writes already; infinite until it is read."""
        self.writes = 0
        """How many commands have written so far. Removals do not count, since expiry makes them also without
        clients."""
        self.whole_pass: Iterator[tuple[int, Arguments]] | None = source.keys(master, at_rest=False)
        """The rest of the first comparison, which covers all keys; `None` once it has ended."""
        self._pass: Iterator[tuple[int, Arguments]] = iter(())
        """The rest of the present pass of comparisons over written keys."""
        self._pass_began: float | None = None
        self._next_pass = 0.0
        self._next_refresh = 0.0
        self._volatile: set[int] = set()
        """The hashes of all keys that may have a deadline."""
        self._expiring: set[int] = set()
        """The hashes of the keys that may have fields with deadlines, which the store's clock may hide from a
        command."""
        self._touched: set[DatabaseKey] = set()
        """The keys that have been written since the present comparison read them at the master."""
        self._busy: set[DatabaseKey] = set()
        """The keys written since the last pass began. They are left to a later pass, or they would be read in vain."""
        self.compared = 0
        """How many keys `whole_pass` has compared so far."""
        self._brought: defaultdict[int, KeySet] = defaultdict(KeySet)
        """By database, the keys at the store that have come from the master, and not from the store's own clients."""
        self._flushes = 0
        """How many flushes have come. A comparison during which this changes does not count."""
        self._database = 0
        """The database that the stream has selected."""
        self._steps: list[_PlannedCommand] = []
        """The commands that are planned, and not yet sent to the store."""
        self._transaction: list[tuple[int, Arguments]] | None = None
        """Between a MULTI and an EXEC of the stream, the commands so far, each with the offset of its end."""
        self._samples: deque[tuple[float, int]] = deque()
        """Times at which `lag` has read the master's offset, each with that offset, as long as it is not applied."""

    # The snapshot

    def load(self, stop: threading.Event) -> int:
        """Write the master's snapshot into the store; returns the number of keys."""
        while not self.feed.has_snapshot.wait(POLL_S):
            self.feed.check()
            _require_going(stop)
            if self._report.is_due():
                size = self.feed.snapshot_bytes
                self._report.say(f"waiting for the snapshot of {self.master.title}; {size:,} bytes have come")
        file = RdbFile(self.feed.snapshot, f"the snapshot of {self.master.title}", self._source.selection)
        # A replica passes its master's stream on as it is, so the stream need not begin with a SELECT.
        self._database = max(int(file.fields.get(b"repl-stream-db", b"0")), 0)
        count = 0
        total = sum(self._source.sizes(self.master).values())
        for database, batch in living(map(self._noting_deadline, file.entries())):
            _require_going(stop)
            count += self._target.write(database, batch)
            for key in batch:
                self._brought[database].add(key)
            self._report.progress("copied", count, total)
        self._target.load(file.libraries())
        self.feed.snapshot.close()
        return count

    def _noting_deadline(self, entry: RdbKey) -> RdbKey:
        """Record whether a key or its fields have deadlines, and return the key."""
        if entry.deadline is not None:
            self._volatile.add(hash((entry.database, entry.key)))
        if entry.value.field_deadlines:
            self._expiring.add(hash((entry.database, entry.key)))
        return entry

    def _own_keys(self, database: int) -> Iterator[Arguments]:
        """Yield the keys at the store that stand for those of this master's database."""
        has = self._source.selection.has
        slots = self.master.slots
        for keys in self._target.server.scan(self._target.database(database)):
            if own := [key for key in keys if has(database, key) and (slots is None or slot_of(key) in slots)]:
                yield own

    # The stream

    def advance(self, timeout: float) -> None:
        """Apply the next piece of the stream. Wait up to `timeout` seconds for one."""
        for offset, command in self.feed.take(timeout):
            name = command[0].lower()
            if name == b"multi":
                self._transaction = []
            elif name == b"exec":
                for each in self._transaction or ():
                    self._plan(*each, transaction=offset)
                self._transaction = None
            elif self._transaction is not None:
                self._transaction.append((offset, command))
            else:
                self._plan(offset, command)
        self._send()
        if self._transaction is None:
            self.feed.applied = self.feed.offset

    def catch_up(self) -> None:
        """Apply all that the master has run by now."""
        offset = self._master_offset()
        while self.feed.applied < offset:
            self.advance(POLL_S)

    def _master_offset(self) -> int:
        return self._offset_in(self.master.info(b"replication"))

    def _offset_in(self, info: dict[str, str]) -> int:
        """Return the master's offset in its INFO. Raises `StoreError` if that counts another stream than the feed's."""
        if self.feed.history.decode() not in {info["master_replid"], info["master_replid2"]}:
            raise StoreError(f"{self.master.title} cannot continue, because it has restarted with other data")
        return int(info["master_repl_offset"])

    def lag(self) -> tuple[int, float]:
        """Return by how many bytes of the stream, and about how many seconds, the store is behind."""
        samples = self._samples
        now = time.monotonic()
        offset = self._master_offset()
        samples.append((now, offset))
        while samples and samples[0][1] <= self.feed.applied:
            samples.popleft()
        seconds = now - samples[0][0] if samples else 0.0
        return max(offset - self.feed.applied, 0), seconds

    def _plan(self, offset: int, command: Arguments, transaction: int = 0) -> None:
        """Decide what a command of the stream, which ends at `offset`, does to the store."""
        name = command[0].lower()
        selection = self._source.selection
        if name == b"select":
            self._database = int(command[1])
        elif name in {b"flushdb", b"flushall"}:
            chosen = range(DATABASES) if selection.database is None else [selection.database]
            self._flush([each for each in chosen if name == b"flushall" or each == self._database])
        elif name == b"function":
            self._change_functions(command)
        elif name in {b"publish", b"spublish"}:
            self._steps.append(_PlannedCommand(self._database, transaction, command, [], []))
        elif name not in _IGNORED:
            named, repeatable = self._keys(name, command)
            keys = [db_key for db_key in named if selection.has(*db_key)]
            if not named and repeatable is not None:
                self._report.record(f"{printable(name.upper())} at {self.master.title}", "cannot be followed")
            if keys:
                can_be_repeated = repeatable and keys == named  # not if it also names keys that are not copied
                self._plan_write(offset, name, command, keys, transaction if can_be_repeated else None)

    def _plan_write(
        self, offset: int, name: bytes, command: Arguments, keys: list[DatabaseKey], transaction: int | None
    ) -> None:
        """Plan a write to selected keys, or make the keys stale.

        `transaction` is `None` if the command cannot be repeated, and 0 outside a transaction.
        """
        self._touched.update(keys)
        if name in _REMOVALS:
            self.uncompared.difference_update(keys)
            for database, key in keys:
                self._brought[database].discard(key)
        else:
            for database, key in keys:
                self._brought[database].add(key)
            self.uncompared.update(keys)
            self._busy.update(keys)
            self.writes += 1
        restores_field_deadlines = name == b"restore" and _has_field_deadlines(command[3])
        if name in _GIVING_FIELD_DEADLINES or restores_field_deadlines:
            self._expiring.update(map(hash, keys))
        if name in _REMOVALS:
            self._expiring.difference_update(map(hash, keys))
        elif name != b"hdel" and not self._expiring.isdisjoint(map(hash, keys)):
            transaction = None
        names_stale_key = self.stale and any(self.stale.get(db_key, 0) >= offset for db_key in keys)
        if transaction is None or names_stale_key:
            self.stale.update((db_key, math.inf) for db_key in keys if self.stale.get(db_key, 0) < offset)
            return
        options = [word.lower() for word in command[3:4]]
        is_unconditional_set = name == b"set" and (len(command), options) in ((3, []), (5, [b"pxat"]))
        replaces = name in _REMOVALS or is_unconditional_set
        # A command that replaces its keys has the same result even if the store has let them expire.
        probed = [] if replaces else [db_key[1] for db_key in keys if hash(db_key) in self._volatile]
        if replaces and not (name == b"set" and options):
            self._volatile.difference_update(map(hash, keys))
        elif name in _GIVING_DEADLINES:
            self._volatile.update(map(hash, keys))
        for db_key in keys if replaces else ():
            self._report.record(db_key, "")
        self._steps.append(_PlannedCommand(self._database, transaction, command, keys, probed))

    def _keys(self, name: bytes, command: Arguments) -> tuple[list[DatabaseKey], bool | None]:
        """Return the keys of a command, and whether the store can repeat the command. `None` says that it need not."""
        database = self._database
        lowered = map(bytes.lower, command[3:])
        try:
            keys = find(command).keys(command)
        except ReplyError:
            if name == _OF_PRODUCERS:
                return [], None
            (keys,) = self.master.run([[b"COMMAND", b"GETKEYS", *command]])
            return [(database, key) for key in keys] if isinstance(keys, list) else [], False
        db_keys = [(database, key) for key in keys]
        if name == b"move":
            return [*db_keys, (int(command[2]), command[1])], False
        if name == b"copy":
            options = list(lowered)
            return [(int(options[options.index(b"db") + 1]) if b"db" in options else database, command[2])], False
        if name == b"set":
            return db_keys, {b"ex", b"px"}.isdisjoint(lowered)
        if name == b"restore":
            return db_keys, command[2] == b"0" or b"absttl" in lowered
        return db_keys, name not in _RELATIVE and name not in _UNREPEATABLE

    def _send(self) -> None:
        """Run the planned commands, and make the keys of those that fail stale.

        Commands of different databases commute.
        """
        by_database: defaultdict[int, list[_PlannedCommand]] = defaultdict(list)
        for step in self._steps:
            by_database[step.database].append(step)
        self._steps = []
        for database, steps in by_database.items():
            units: list[list[_PlannedCommand]] = []
            for transaction, group in groupby(steps, lambda step: step.transaction):
                some = list(group)
                units += [some] if transaction else [[step] for step in some]
            requests = list(map(_request, units))
            replies = iter(self._target.server.run(list(chain(*requests)), self._target.database(database)))
            spoiled: set[DatabaseKey] = set()
            for unit, request in zip(units, requests, strict=True):
                keys = [db_key for step in unit for db_key in step.keys]
                own_replies = list(islice(replies, len(request)))
                follows_a_failure = not spoiled.isdisjoint(keys)
                if follows_a_failure or not _has_worked(request, own_replies):
                    spoiled.update(keys)
            self.stale.update(dict.fromkeys(spoiled, math.inf))

    def _flush(self, databases: Iterable[int]) -> None:
        """Remove this master's keys from these databases of the store."""
        self._send()
        self._flushes += 1
        self.writes += 1
        for database in databases:
            self._brought.pop(database, None)
            for keys in self._own_keys(database):
                self._target.write(database, dict.fromkeys(keys))
            for subject in [each for each in self._report.problems if each[0] == database]:
                self.uncompared.add((database, subject[1]))  # type: ignore[arg-type]
        self.stale = dict.fromkeys(self.stale, math.inf)  # what was read ahead is gone too

    def _change_functions(self, command: Arguments) -> None:
        """Repeat a FUNCTION command at the store, unless patterns select the keys."""
        if not self._source.selection.patterns:
            self._send()
            if any(self._target.run_each([[command]])):  # FUNCTION RESTORE, or another master's copy of it
                self._target.load(self._source.libraries())

    # Stale keys

    def refresh(self, *, at_once: bool = False) -> None:
        """Read the stale keys from the master and write them, if `at_once` or if `REFRESH_REST_S` is over."""
        is_resting = not at_once and time.monotonic() < self._next_refresh
        if not self.stale or is_resting:
            return
        began = time.monotonic()
        applied = self.feed.applied
        self.stale = {db_key: until for db_key, until in self.stale.items() if until > applied}
        for database, keys in _batches([db_key for db_key, until in self.stale.items() if until == math.inf]):
            # In a cluster, a transaction may name one slot only.
            groups = [keys] if self.master.slots is None else [[key] for key in keys]
            requests = [[[b"MULTI"], *self._reads(group), [b"EXEC"]] for group in groups]
            replies = iter(self.master.run(list(chain(*requests)), database))
            batch: dict[bytes, Found] = {}
            for group, request in zip(groups, requests, strict=True):
                own = list(islice(replies, len(request)))
                if error := refusal(own):
                    offset = applied
                    found = dict.fromkeys(group, str(error))
                else:
                    offset, found = self._read(database, group, *own[-1])  # type: ignore[assignment]
                batch.update(found)
                self.stale.update(((database, key), offset) for key in group)
            self._target.write(database, batch)
        self._next_refresh = 2 * time.monotonic() - began + REFRESH_REST_S

    def _reads(self, keys: Arguments) -> list[Arguments]:
        """Return the commands that read the master's offset, and value and deadline of each key."""
        reads = (each for key in keys for each in ([b"DUMP", key], self.master.deadline_request(key)))
        return [[b"INFO", b"replication"], *reads, *[[b"TIME"]] * (not self.master.has_exact_deadlines)]

    def _read(self, db: int, keys: Arguments, info: bytes, *rest: Any) -> tuple[int, dict[bytes, Found]]:
        """Return the master's offset and the keys, from the replies to the commands of `_reads`."""
        now = 0 if self.master.has_exact_deadlines else milliseconds(rest[-1])
        found = dict[bytes, "Found"]()
        for key, dump, deadline in zip(keys, rest[::2], rest[1::2], strict=False):
            try:
                entry = dump and RdbKey(db, key, read_payload(dump), None if deadline < 0 else now + deadline)
                found[key] = entry and self._noting_deadline(entry)
            except RdbError as error:
                found[key] = f"its DUMP {error}"
        return self._offset_in(fields_of(info)), found

    # Comparing

    def compare_some(self) -> bool:
        """Compare the next batch of keys, if one is due, and return whether there was one."""
        if self.whole_pass is not None:
            if batch := next(self.whole_pass, None):
                self._compare(*batch)
                self.compared += len(batch[1])
                return True
            self.whole_pass = None
        is_pass_due = self._pass_began is None and time.monotonic() >= self._next_pass
        if is_pass_due and self.uncompared:
            self._pass = _batches(list(self.uncompared - self._busy))
            self._pass_began = time.monotonic()
            self._busy.clear()
        if batch := next(self._pass, None):
            self._compare(*batch)
        elif self._pass_began is not None:
            self._next_pass = 2 * time.monotonic() - self._pass_began + COMPARE_REST_S
            self._pass_began = None
        return batch is not None

    def _compare(self, database: int, keys: Arguments) -> None:
        """Compare keys at the master and at the store, apart from those that are written meanwhile."""
        # A key that no command names from here to the master's offset after the read is the same at both moments.
        self._touched.clear()
        flushes = self._flushes
        found = self.master.read(database, keys)
        self.catch_up()
        batch = {}
        for key, each in zip(keys, found, strict=True):
            db_key = database, key
            is_stale = self.stale.get(db_key, 0) > self.feed.applied
            if is_stale or flushes != self._flushes:
                self.uncompared.add(db_key)
            elif db_key not in self._touched:
                self.uncompared.discard(db_key)
                batch[key] = each
        for key, problem in self._target.compare(database, batch, exact=self.master.has_exact_deadlines):
            self._report.record((database, key), problem)

    def forget_touched(self) -> None:
        """Free what only a comparison under way needs."""
        self._touched.clear()

    def compare_written(self) -> None:
        """Apply all that the master has run by now, and compare the keys that it is known to have written."""
        self.catch_up()
        self.refresh(at_once=True)
        for batch in _batches(list(self.uncompared)):
            self._compare(*batch)

    def compare_all(self) -> None:
        """Compare all keys that the master lists, and then those that the copy has brought and the master lacks."""
        done = 0
        for database, keys in self._source.keys(self.master):
            self._compare(database, keys)
            done += len(keys)
            self._report.progress("compared", done)
        for database, brought in list(self._brought.items()):
            for keys in self._own_keys(database):
                if unlisted := [key for key in keys if key in brought and not self._target.has_found(database, key)]:
                    self._compare(database, unlisted)

    def check_upstream(self) -> None:
        """Report a source that is a replica and has lost its own master, whose writes it may lack."""
        if self.master.info(b"replication").get("master_link_status") == "down":
            self._report.record(self.master.title, "is a replica that has lost its master, and may lack writes")


def _batches(db_keys: list[DatabaseKey]) -> Iterator[tuple[int, Arguments]]:
    """Yield the keys in sorted batches of one database each."""
    for database, group in groupby(sorted(db_keys), lambda db_key: db_key[0]):
        while keys := [key for _, key in islice(group, KEYS_AT_ONCE)]:
            yield database, keys


def _has_field_deadlines(payload: bytes) -> bool:
    """Return whether a payload of DUMP can be read, and has a field with a deadline."""
    with contextlib.suppress(RdbError):
        return payload[:1] >= b"\x16" and bool(read_payload(payload).field_deadlines)  # no earlier type has them
    return False


def _request(unit: list[_PlannedCommand]) -> list[Arguments]:
    """Return the commands for one command or transaction, with a PTTL before each command for its `probed` keys."""
    commands = [each for step in unit for each in (*([b"PTTL", key] for key in step.probed), step.command)]
    return [[b"MULTI"], *commands, [b"EXEC"]] if len(unit) > 1 else commands


def _has_worked(request: list[Arguments], replies: list[Any]) -> bool:
    """Whether no command has failed, and no probed key was about to expire."""
    if request[0] == [b"MULTI"] and isinstance(replies[-1], list):
        request = request[1:-1]
        replies = replies[-1]
    return not any(
        isinstance(reply, ReplyError) or (command[0] == b"PTTL" and reply != -1 and reply < EXPIRY_MARGIN_MS)
        for command, reply in zip(request, replies, strict=True)
    )


def _require_going(stop: threading.Event) -> None:
    """Raise `StoreError` if the user has asked to stop."""
    if stop.is_set():
        raise StoreError("the copy was ended before it was whole; empty the store and follow again")


def follow(source: Running, target: Target, report: Report, stop: threading.Event) -> int:
    """Copy a source and follow it until `stop` is set; returns how many keys the store has. Raises `StoreError`."""
    sizes = target.require_other(source)
    if target.server.database is not None and source.selection.database is None:
        source.selection = source.selection._replace(database=next(iter(sizes), 0))
    chosen = source.selection.database
    for database in target.server.sizes() if chosen is None else [chosen]:
        for keys in target.server.scan(target.database(database)):
            if any(source.selection.has(database, key) for key in keys):
                raise StoreError(
                    f"{target.server.title} has keys in database {target.database(database)} that following would mix "
                    "with the copy; remove them first, or choose others with --match or --db"
                )
    with contextlib.ExitStack() as exits:
        shards = []
        for master in source.servers:
            master.retry_s = MASTER_RETRY_S
            shard = _Shard(master, source, target, report)
            shards.append(shard)
            exits.callback(shard.feed.close)
        report.say(f"copied {sum(shard.load(stop) for shard in shards):,} keys; following, and comparing them")
        try:
            _keep_up(shards, report, stop)
            _finish(shards, source, target, report)
        except LinkLostError as error:
            for shard in shards:  # the Redis may have died, and what has come from it is all that is left
                shard.master.retry_s = 0
                with contextlib.suppress(StoreError):
                    while shard.feed.waiting:
                        shard.advance(0)
            raise StoreError(f"{error}; the copy may lack the last writes") from None
    source.check_layout()
    return target.found


def _keep_up(shards: list[_Shard], report: Report, stop: threading.Event) -> None:
    """Follow and compare until `stop` is set, and say how far the copy is."""
    is_whole = False
    busy = False
    began = time.monotonic()
    while not stop.is_set():
        timeout = 0 if busy else POLL_S / len(shards)
        busy = False
        for shard in shards:
            shard.advance(timeout)
            shard.refresh()
            busy |= shard.feed.waiting > PIECE_BYTES or shard.compare_some()
            shard.forget_touched()
        if not is_whole and all(shard.whole_pass is None for shard in shards):
            is_whole = True
            report.say("ready to switch: stop the writers of the source, then end this with Ctrl-C or SIGTERM")
            report.say(f"all keys are then compared again, which has now taken {time.monotonic() - began:,.0f} s")
        if report.is_due():
            sizes, seconds = zip(*(shard.lag() for shard in shards), strict=True)
            left = sum(len(shard.uncompared) for shard in shards)
            done = sum(shard.compared for shard in shards)
            state = f"{left:,} keys to compare" if is_whole else f"{done:,} keys compared"
            behind = f"behind by {sum(sizes):,} bytes, {max(seconds):.0f} s"
            report.say(f"{behind}; {state}; {len(report.problems):,} problems")


def _finish(shards: list[_Shard], source: Running, target: Target, report: Report) -> None:
    """Apply the last writes and compare everything. A source that is written before the end of that is reported."""
    was_quiet = any(_is_quiet(shards) for _ in range(LAST_ROUNDS))
    writes = [shard.writes for shard in shards]
    target.forget_found()
    for shard in shards:
        shard.compare_all()
    target.compare_libraries(source.libraries())
    for shard in shards:
        shard.catch_up()
        shard.check_upstream()
    if not was_quiet or writes != [shard.writes for shard in shards]:
        report.record(
            source.title, "is still receiving writes, and those from now on do not arrive; stop its writers first"
        )


def _is_quiet(shards: list[_Shard]) -> bool:
    """Apply what has been written so far; returns whether the masters then take no write for `QUIET_S`."""
    for shard in shards:
        shard.compare_written()
    writes = [shard.writes for shard in shards]
    time.sleep(QUIET_S)
    for shard in shards:
        shard.catch_up()
        shard.refresh(at_once=True)
    return writes == [shard.writes for shard in shards] and not any(shard.uncompared for shard in shards)
