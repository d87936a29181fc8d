"""This module replays lost writes: each batch once, and no old value over one that may be newer.

An *entry* is a transaction whose first command, `CAUSAL LOST ENTRY`, names the lost batch. Several sites may list one
batch and replay it at the same moment, so all entries run at one site, the first by name, as at a home. That site
records them in the message that has their effects.

The record of replays is in rows of its own, where neither FLUSHALL nor key eviction reaches it. A replay is a new
write and would beat every value. So it withholds each write that it cannot prove to be newer than the value that it
would replace.
"""

from __future__ import annotations

import logging
import re
import zlib
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast, override

from causalcast import member_name
from causalcast.datatypes.core.timeline import clock_of
from causalcast.store.data import rows
from causalcast.store.data.database import Database
from causalcast.store.data.forms import packed
from causalcast.store.data.keys.keyspace import LIBRARIES
from causalcast.store.data.operations import NEVER, LostId, Name, Place, key_of
from causalcast.store.data.row_header import HAS_DEADLINE, IS_COMPACT
from causalcast.store.data.types.hash_values import Hash
from causalcast.store.data.types.values import Value
from causalcast.store.engine.client import Client, Wait
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.remote.requests import Requests
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.errors import AbortError, ReplyError, shown
from causalcast.store.numbers import integer, natural
from causalcast.store.resp import Arguments, Encoded, Reply, RequestParser, quoted
from causalcast.store.table import Command

if TYPE_CHECKING:
    from causalcast.store.engine.homes.forwarding import HomeForwarding
    from causalcast.store.engine.places.directory import PlaceDirectory
    from causalcast.store.engine.places.forwarding import PlaceForwarding

type _Steps = list[tuple[Command, Arguments]]

logger = logging.getLogger("causalcast")

ENTRY: Final = b"CAUSAL", b"LOST", b"ENTRY"
"""The first words of an entry's header."""
REPLAYED = b"replayed"
"""The outcome of an entry that has run now."""
ALREADY = b"replayed-before"
"""The outcome of an entry that some site has replayed before."""
UNPROVEN = b"unproven"
"""The outcome of an entry that has not run, since its batch may yet arrive."""
NEWER = b"withheld-newer"
"""A command was withheld, since it would replace a newer value."""
MAYBE_NEWER = b"withheld-maybe-newer"
"""A command was withheld, since the age of the value that it would replace is not known."""
ENDED = b"key-has-ended"
"""A command was left out, since it ends with a key or field that has ended."""
FAILED = b"failed"
"""A command has failed, or could not be run here."""
AT_HOME: Final = b"withheld-home"
"""A command was withheld, since its key's home has several sites. The home may have dropped its entry, and run the
request again."""
MAX_REMEMBERED: Final = 500_000
"""Values that replays have written, and that later entries may therefore overwrite."""
MAX_TRACED_BYTES: Final = 64 * 1024
"""A larger collection is not known as a whole to come from replays, but only field by field."""
_ON_A_KEY: Final = frozenset(
    ("set", "del", "rename", "setrange", "bitfield", "pexpireat", "persist", "xgroup|setid", "xgroup|destroy")
) | {"xsetid", "xgroup|delconsumer"}
_ON_A_LIBRARY: Final = frozenset(("function|load", "function|delete"))
_ON_ALL: Final = frozenset(("flushdb", "function|flush"))
_FIELD_AT: Final = {
    "hset": 2,
    "hdel": 2,
    "srem": 2,
    "zrem": 2,
    "zadd": 3,
    "hincrby": 2,
    "hincrbyfloat": 2,
    "zincrby": 3,
    "hsetex": 6,
    "hpexpireat": 5,
    "hpersist": 4,
    "hexists": 2,
}
"""For the commands on one field of a collection: the position of that field among the arguments."""
_MERGING: Final = frozenset(
    ("incrby", "incrbyfloat", "hincrby", "hincrbyfloat", "zincrby", "append", "sadd", "lpush", "rpush", "xadd", "xdel")
) | {"pfmerge", "xack", "xgroup|create"}
"""These commands go together with any other write, as they would have if the batch had only been late."""
_ALLOWED: Final = {*_ON_A_KEY, *_ON_A_LIBRARY, *_ON_ALL, *_FIELD_AT, *_MERGING, "exists"}


class LostHeader(NamedTuple):
    """The first command of an entry, which names the lost batch."""

    certain: bool
    """The site that listed the batch knew that the group lacks it."""
    lost: LostId
    clock: int
    """The hybrid clock of the batch, in microseconds."""

    @override
    def __str__(self) -> str:
        return "{}:{}".format(*self.lost)

    def words(self) -> Arguments:
        """Return the header as a command."""
        origin, counter, checksum = self.lost
        numbers = (b"%d" % each for each in (counter, checksum, self.clock))
        return [*ENTRY, b"certain" if self.certain else b"unproven", origin.encode(), *numbers]

    @classmethod
    def parse(cls, args: Arguments) -> LostHeader | None:
        """Return the header that a command is, if any. Raises `ReplyError` for a damaged one."""
        if args[0].lower() != b"causal" or [word.lower() for word in args[:3]] != [b"causal", b"lost", b"entry"]:
            return None
        has_form = len(args) == 8 and args[3] in {b"certain", b"unproven"}
        if not has_form or natural(args[6]) >> 32 or len(args[4]) > 255:
            raise ReplyError("ERR the entry is damaged; give it as it stands in the file of lost writes")
        lost = args[4].decode(errors="replace"), natural(args[5]), natural(args[6])
        return cls(args[3] == b"certain", lost, natural(args[7]))


class LostReplayer:
    """Runs the entries of lost writes. A reply has pairs of an outcome and the entry or command that it is about.

    Invariant: a lost batch is marked as replayed in the same atomic block, and so in the same message, as its effects.
    """

    def __init__(
        self,
        core: SiteCore,
        runner: CommandRunner,
        places: PlaceDirectory,
        home_directory: HomeDirectory,
        requests: Requests,
        home_forwarding: HomeForwarding,
        place_forwarding: PlaceForwarding,
    ) -> None:
        self._runner = runner
        self._replica = core.replica
        self._sites = core.sites
        self._name = core.name
        self._places = places
        self._databases = core.databases
        self._home_directory = home_directory
        self._requests = requests
        self._home_forwarding = home_forwarding
        self._place_forwarding = place_forwarding
        self._written: dict[tuple[Name, bytes | None], tuple[int, object]] = {}
        """By key, or field of a key: the clock of the last entry that wrote it, and the content that the entry left."""
        self._ended: set[tuple[Name, bytes | None]] = set()
        """The field that the last HEXISTS has found missing. The command after that HEXISTS is left out."""

    def outcome(self, header: LostHeader) -> bytes:
        """Return what a replay would make of an entry, as far as this site knows."""
        if self._replica.has_replayed(header.lost):
            return ALREADY
        return REPLAYED if header.certain or self._sites.never_gets(*header.lost[:2]) else UNPROVEN

    def submit(self, client: Client, steps: list[tuple[Command, Arguments]]) -> Reply:
        """Take a client's transaction of entries, and return its reply or the wait for it. Raises `ReplyError`."""
        self._runner.require_writable()
        place = None
        kept = list[bytes]()
        if self._places.active:
            place, steps, kept = self._within_place(steps)
        # The first holder replays the entries of a place, since no other site may see them.
        holder = min(self._places.present(place), default="") if place else ""
        site = member_name(holder) if place else min([self._name, *map(member_name, self._sites.others())])
        if not client.id or site == self._name:
            return _with_kept(self._replay(client, steps), kept)
        if place is None and site not in map(member_name, self._sites.connected()):
            raise ReplyError(f"HOMEDOWN lost writes are replayed by {site}, which cannot be reached")
        self._runner.end_transaction(client)
        commands = [self._proven(args) for _, args in steps]

        async def ask() -> Reply:
            if place is None:
                return _with_kept(
                    await self._home_forwarding.send_alone(client, self._requests.build(client, site, commands, {})),
                    kept,
                )
            return _with_kept(await self._place_forwarding.ask_only(client, holder, place.holders, commands, {}), kept)

        return Wait(ask)

    def _within_place(self, steps: _Steps) -> tuple[Place | None, _Steps, list[bytes]]:
        """Return the place of entries, the steps that may go there, and the other commands as a report has them.

        The table may have changed since a batch was written, so its keys can have several places by now.
        Raises `ReplyError` while one of them is changing, when the replay can still be repeated.
        """
        places = self._places
        places.require_thawed(steps)
        across = [args for entry, args in steps if len({*map(places.holders_of, entry.keys(args))}) > 1]
        beside = {key for args in across if args[0].lower() == b"pfmerge" for key in args[2:]}
        keys = (key for entry, args in steps for key in entry.keys(args) if key not in beside)
        place = next(filter(None, map(places.table.of, keys)), None)
        site = min(places.present(place), default="") if place else ""
        going = []
        kept = []
        database = b"0"
        for entry, args in steps:
            named = entry.keys(args)
            database = args[1] if entry.name == "select" else b"0" if LostHeader.parse(args) else database
            foreign = site and any(x and site not in x.holders for x in map(places.table.of, named))
            # The text of an ECHO names keys.
            spans_places = args in across or not beside.isdisjoint(named)
            if foreign or spans_places or entry.name == "echo":
                kept.append(b"%b %b" % (database, quoted(args).encode()))
            else:
                going.append((entry, args))
        return place, going, kept

    def _replay(self, client: Client, steps: list[tuple[Command, Arguments]]) -> Reply:
        """Run entries here, all or none, and return the report."""
        report: Arguments = []
        with self._runner.atomic():
            self._run(client, steps, report)
        self._runner.end_transaction(client)
        client.wrote = True
        if withheld := report[::2].count(NEWER) + report[::2].count(MAYBE_NEWER):
            logger.warning("%d lost commands were withheld, since they would replace what may be newer", withheld)
        return report

    def _proven(self, args: Arguments) -> Arguments:
        """Return a command for the site that replays, with the verdict that this site's list shows."""
        header = LostHeader.parse(args)
        return header._replace(certain=True).words() if header and self.outcome(header) == REPLAYED else args

    def _run(self, caller: Client, steps: list[tuple[Command, Arguments]], report: Arguments) -> None:
        """Run the commands of entries with the rights of `caller`, and add the outcomes to `report`."""
        client = Client(self._runner, caller.user)
        clock: int | None = None
        stopped: dict[Name, bytes] = {}
        """Keys whose further commands build on one that had no effect, and why it had none."""
        for entry, args in steps:
            self._runner.authorize(caller, entry, args)
            if header := LostHeader.parse(args):
                report += (outcome := self.outcome(header)), str(header).encode()
                clock = header.clock if outcome == REPLAYED else None
                client.db = self._databases[0]
                stopped = {}
                self._ended.clear()
                if outcome == REPLAYED:
                    self._replica.mark_replayed(header.lost)
            elif entry.name == "select":
                client.db = self._runner.database(args[1])
            elif entry.name not in _ALLOWED and entry.name != "echo":
                raise AbortError(f"ERR '{shown(args[0])}' cannot be part of an entry of lost writes")
            elif clock is not None and (reason := self._command(client, entry, args, clock, stopped)):
                report += reason, b"%d %b" % (client.db.number, quoted(args).encode())

    def _command(
        self, client: Client, entry: Command, args: Arguments, clock: int, stopped: dict[Name, bytes]
    ) -> bytes:
        """Run a command of an entry whose batch had this `clock`.

        Returns why it had no effect, or nothing if it ran.
        """
        command = entry.name
        db = self._databases[LIBRARIES] if command.startswith("function|") else client.db
        if command == "echo":
            return FAILED  # the file has these in place of what no command can say
        if command in _ON_ALL:
            return MAYBE_NEWER if db.values else b""
        key = _library(args) if command in _ON_A_LIBRARY else args[2 if command.startswith(("rename", "xgroup")) else 1]
        name = db.name(key)
        if command in {"set", "del", "rename"}:
            stopped.pop(name, None)
        if command == "exists":  # the writes kept a deadline, and end with the key
            if not db.live(name):
                stopped.setdefault(name, ENDED)
            return b""
        if db is client.db and any(map(self._home_directory.stages, entry.keys(args))):
            return AT_HOME
        if not all(
            self._places.has(x) and not self._places.is_frozen(key_of(x)) for x in map(db.name, entry.keys(args))
        ):
            return FAILED
        field = args[_FIELD_AT[command]] if command in _FIELD_AT else None
        if command == "hexists" or (name, field) in self._ended:
            return self._guard(db, key, field, command)
        of_key = self._age(db, key, None, clock)
        of_field = of_key and self._age(db, key, field, clock)
        reason = stopped.get(name) or (b"" if command in _MERGING or _keeps(db, key, command, args) else of_field)
        if reason and field is None and not command.startswith("xgroup"):
            stopped[name] = reason
        if reason or isinstance(self._runner.call(client, entry, args), ReplyError):
            return reason or FAILED
        if not of_key:
            self._remember(db, key, None, clock)
        if field is not None and not of_field:
            self._remember(db, key, field, clock)
        return b""

    def _guard(self, db: Database, key: bytes, field: bytes | None, command: str) -> bytes:
        """Check the field that an HEXISTS names, or leave out the command after an HEXISTS that has failed.

        HEXISTS stands before an increment that kept a field's deadline. Such an increment ends with the field.
        """
        if command != "hexists":
            self._ended.clear()
            return ENDED
        if db.kind(key) is not Hash or db.field(key, Hash, field or b"") is None:
            self._ended = {(db.name(key), field)}
        return b""

    def _remember(self, db: Database, key: bytes, field: bytes | None, clock: int) -> None:
        """Record what a replay has made of a key or field, so that a later entry may overwrite it."""
        if len(self._written) >= MAX_REMEMBERED:
            self._written.clear()
        if (content := _content(db, key, field)) is not None:
            self._written[db.name(key), field] = clock, content

    def _age(self, db: Database, key: bytes, field: bytes | None, clock: int) -> bytes:
        """Return nothing if a key or field is absent or provably older than `clock`, else why it may be newer."""
        name = db.name(key)
        found = _shown(db, name)
        if not db.live(name):
            return b""
        if field is not None and isinstance(found, Value) and field not in found.items:
            return b""
        if (written := self._written.get((name, field))) and written[1] == _content(db, key, field):
            return NEWER if written[0] > clock else b""
        if isinstance(found, bytes) and (timestamp := rows.compact_timestamp(found)):
            if clock_of(timestamp) > clock:
                return NEWER
            if not found[HAS_DEADLINE]:  # with a deadline the timestamp is the lease, and outlasts later edits
                return b""
        return MAYBE_NEWER


def _with_kept(reply: Reply, kept: list[bytes]) -> Reply:
    """Return the report of a replay with the commands that were kept out of it, as failed ones."""
    is_error = isinstance(reply, ReplyError) or (isinstance(reply, Encoded) and reply.startswith(b"-"))
    if is_error or not kept:
        return reply
    report = RequestParser().feed(bytes(reply))[0] if isinstance(reply, Encoded) else cast("Arguments", reply)
    return [*report, *(word for text in kept if REPLAYED in report[::2] for word in (FAILED, text))]


def _shown(db: Database, name: Name) -> bytes | Value | None:
    """Return a compact string, or the value of any other key."""
    found = db.values.get(name)
    return packed.view(found) if isinstance(found, bytes) and not found[IS_COMPACT] else found


def _library(args: Arguments) -> bytes:
    """Return the name of the library that FUNCTION LOAD or FUNCTION DELETE is about."""
    if args[1].lower() == b"delete":
        return args[2]
    found = re.search(rb"name=['\"]?(\w+)", args[-1].partition(b"\n")[0], re.IGNORECASE)
    return found[1] if found else b""


def _content(db: Database, key: bytes, field: bytes | None) -> object:
    """Return what stands for the present content of a key or field; `None` for a key that is too large to tell."""
    found = _shown(db, name := db.name(key))
    if field is not None and isinstance(found, Value):
        found.refresh()
        value = found.items.get(field)
        return (len(value), zlib.crc32(value)) if isinstance(value, bytes) else value
    size = found.size if isinstance(found, Value) else 0
    return db.digest(name) if size <= MAX_TRACED_BYTES else None


def _keeps(db: Database, key: bytes, command: str, args: Arguments) -> bool:
    """Whether a command takes nothing away: it writes what is there, or prolongs a deadline."""
    found: Any = db.get(key)
    if command == "set":
        return bool(found == args[2]) and db.deadline(key) == NEVER
    if command == "hset":
        return isinstance(found, Value) and found.items.get(args[2]) == args[3]
    if command == "hpexpireat":
        return isinstance(found, Hash) and (db.field_deadline(key, args[5]) or 0) <= integer(args[2])
    return command == "pexpireat" and db.deadline(key) <= integer(args[2])
