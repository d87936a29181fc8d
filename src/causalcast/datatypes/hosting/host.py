"""This module runs a `Document` on a `Group`.

The host sends the document's batches, applies the group's messages and stability to it, passes each note to its
protocol, and runs the timers. `Replica` is the public face of a host.
"""

import asyncio
import os
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any, override

from causalcast.datatypes.comparing.comparer import Comparer
from causalcast.datatypes.comparing.comparison import Comparison
from causalcast.datatypes.comparing.digests import path_of
from causalcast.datatypes.core.batch import ANCHOR
from causalcast.datatypes.core.errors import FormatError, VersionError
from causalcast.datatypes.core.options import Followers
from causalcast.datatypes.core.shared import names
from causalcast.datatypes.crdts.expiring import SWEEP_S, ExpiringMap
from causalcast.datatypes.crdts.map import Map, SharedMap
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.documents.holdings import RESERVES
from causalcast.datatypes.features import presence
from causalcast.datatypes.features.feed import ChangeFeed
from causalcast.datatypes.hosting.follower_server import FollowerServer
from causalcast.datatypes.hosting.group_clock import GroupClock
from causalcast.datatypes.hosting.holder import Holder
from causalcast.datatypes.hosting.migrations import CLAIM, Migrations
from causalcast.datatypes.hosting.owner import DocumentOwner
from causalcast.datatypes.hosting.record_sweeper import RecordSweeper
from causalcast.datatypes.recovery.lost import LostBatch, append_to_file, lost_batch
from causalcast.datatypes.recovery.replay import LostBatchReplayer
from causalcast.model import (
    ApplyError,
    CausalcastError,
    Dropped,
    Event,
    EvictedError,
    GroupClosedError,
    Held,
    Lost,
    MembershipChanged,
    Message,
    NoRoomError,
    Skipped,
    Stable,
    Tag,
    Voided,
)
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.api.opening import open_member
from causalcast.runtime.links.clients import FOLLOWERS, ClientLink
from causalcast.runtime.transport.frames import EARLY, REFUSED, LinkError
from causalcast.support.printable import logger_named

MAINTENANCE_DELAY_S = 0.1
"""Values are settled this long after something has happened, which bounds the rate of scans and of empty batches."""

_OF_MULTICASTS = frozenset((Skipped, Voided, Held, Dropped))
_REMEDY = "Call resync() at the replica that is wrong, or write these values again"

_log = logger_named("causalcast.datatypes")


class GroupHost(DocumentOwner):
    """The `DocumentHost` of a replica, for one incarnation of its member.

    `document` exists once the group has loaded its state, during `start`. It may be used only on the thread of `loop`.
    After `end`, nothing is sent or applied; values can still be read, unless there is a `failure`.
    """

    # CPython reads attributes more slowly once an instance has 30 outside of slots.
    __slots__ = (
        "_announcer",
        "_comparer",
        "_process",
        "_replaying",
        "_sent",
        "_thread",
        "_timer",
        "clock",
        "document",
        "ended",
        "failure",
        "feed",
        "group",
        "holder",
        "internals",
        "last_write",
        "loop",
        "progress",
    )  # fmt: skip

    loop: asyncio.AbstractEventLoop
    clock: GroupClock
    _comparer: Comparer
    _replayer: LostBatchReplayer
    _record_sweeper: RecordSweeper
    _announcer: presence.Announcer

    def __init__(
        self,
        name: str,
        history: int,
        observe: Callable[[Event], object] | None,
        compare_every: float,
        holds: Sequence[str] = (),
        followers: Followers = None,
        **options: Any,
    ) -> None:
        self.group = open_member(
            name,
            apply=self._apply,
            observe=self._observe,
            load=self._load,
            flush=self._flush,
            count_writes=self._count_writes,
            replicates_state=True,
            **options,
        )
        self.internals = GroupInternals(self.group)
        self.internals.serve(FOLLOWERS, self._take_follower)
        self._followers = followers
        journal = None if options.get("durability") == "none" else options.get("journal")
        self._lost_file = f"{os.path.abspath(journal)}.lost.jsonl" if journal else ""
        """Keeps what `lost` lists only until the process ends."""
        self._server: FollowerServer | None = None
        self._sent = 0
        """How many own batches were sent."""
        self._stored = 0
        """The value of `_sent` when the journal was last known to have them all."""
        self.feed = ChangeFeed()
        self.holder = Holder(self)
        self._holds = holds
        self.migrations = Migrations(self)
        self.on_evictions: Callable[[Iterable[str]], object] | None = None
        """The function that is given the identities of evicted members."""
        self.keeps_iterators = False
        """Whether the iterators of `feed` outlast this host, because its worker is only suspended."""
        self._alarms: dict[Comparer, str] = {}
        self.presence = presence.PresenceTable()
        self.expiring = {}
        self.records = set()
        self._expiring_of_followers: dict[str, ExpiringMap] = {}
        self.progress = asyncio.Event()
        self.last_write: Tag | None = None
        """The last own batch that is a write or an anchor."""
        self._last_of_holders = 0
        """The counter of the last own batch that went to holders, or that gave them a name."""
        self.failure = None
        self.ended = False
        self.reopens = False
        self.finished = asyncio.Event()
        """An event that is set when `ended` becomes true."""
        self.discarded_batches = 0
        """The own lost batches that could not be applied again, here and at the hosts before."""
        self._answers_for: Callable[[str], bool] | None = None
        self._replaying = False
        self._history = history
        self._compare_every = compare_every
        self._observer = observe
        self.lost: list[LostBatch] = []
        self._unreported: list[LostBatch] = []
        self._journaled = options.get("journal") is not None and options.get("durability") != "none"
        self._thread = 0
        self._process = 0
        self._has_joined = False
        self._sweeping: asyncio.Handle | None = None
        self._timer: asyncio.Handle | None = None
        self._watcher: asyncio.Task[None] | None = None
        self._comparing: asyncio.Task[None] | None = None

    def take_slot(self, previous: GroupHost | None, answers_for: Callable[[str], bool]) -> None:
        """Make this the host of a worker, with the listeners of the `previous` one. Call it before `start`.

        It then applies the lost batches of the identities that it `answers_for` again.
        """
        self._answers_for = answers_for
        if previous is not None:
            self.feed = previous.feed
            self.presence = previous.presence
            self.expiring = previous.expiring
            self.records = previous.records
            self.lost = previous.lost
            self.discarded_batches = previous.discarded_batches

    @property
    @override
    def name(self) -> str:
        return self.group.name

    @property
    @override
    def has_room(self) -> bool:
        return self.group.has_room

    @property
    def expects_losses(self) -> bool:
        """Whether batches of the member's last identity may still turn out to be lost."""
        status = self.group.status()
        return bool(status.unconfirmed or status.untaken)

    async def start(self) -> None:
        """Enter the group, start the timers, and hold the names of `holds`."""
        try:
            await self.group.__aenter__()
        except ApplyError as error:
            raise _unwrapped(error) from None
        self._watcher = asyncio.create_task(self._watch())
        self._comparing = asyncio.create_task(self._comparer.run())
        self._announcer.start(restarted=self._journaled and not self._has_joined)
        self.sweep_later()
        self._maintain_later()
        if self._followers is not None:
            self._server = FollowerServer(self, takes_writes=self._followers == "write")
        try:
            for name in self._holds:
                await self.holder.hold(name, anew=False)
        except BaseException:
            await self.stop(None, leave=False)
            raise

    async def decode(self) -> None:
        """Decode the stored pieces one by one, after `start`.

        Otherwise the first `len` of a large map would decode all at once.
        """
        while any(each.decode_piece() for each in self.document.holdings.storages()):
            await asyncio.sleep(0)

    async def prepare_leave(self, timeout: float | None) -> None:
        """Return once a leave would lose nothing. Raises `LastHolderError`, and the host then goes on."""
        if not self.ended:
            await self.internals.wait_until_safe_to_leave(timeout)
            await self.holder.drop_all(timeout)
        elif not (self.reopens or isinstance(self.failure, EvictedError)):
            self.check_open()

    async def stop(self, timeout: float | None, *, leave: bool, force: bool = True) -> None:
        """Close or leave the group. Raises `JournalError`, after closing, if the last writes could not be stored.

        A leave with `force` discards the names that are still held. One without should follow `prepare_leave`.
        """
        if self._watcher is not None:
            self.check_thread()
            self._watcher.cancel()
        try:
            if self._server is not None and not self.ended:
                await self._server.announce_shutdown(timeout)
            if not (leave or self.ended):
                self.store()
        finally:
            self.end(None)
            try:
                if leave:
                    await self.internals.leave(timeout, must_be_heard=not force)
            finally:
                self.internals.only_log_at_close()
                await self.group.close(timeout)

    def store(self) -> None:
        """Put the batches so far into the journal. Raises `JournalError`."""
        if self._stored != self._sent:
            self.internals.store()
            self._stored = self._sent

    @override
    def stored[T](self, function: Callable[[], T]) -> T:
        sent = self._sent
        result = function()
        if self._sent != sent:
            self.store()
        return result

    def crash(self, error: BaseException, /) -> None:
        self.internals.crash(error)
        self.end(self.internals.failure)

    @override
    def now_us(self) -> int:
        return self.clock.now_us()

    def check_process(self) -> None:
        """Raise `RuntimeError` in a forked child."""
        if os.getpid() != self._process:
            raise RuntimeError(
                f"{self.group.name} runs in process {self._process}, and a fork copies no threads: open a replica "
                "after the fork, or use SyncReplica(worker(...)), which does that by itself"
            )

    @override
    def check_open(self) -> None:
        self.check_read()
        if self.reopens:
            raise self._reopening()
        if self.ended:
            raise GroupClosedError(f"the replica {self.group.name} is closed; open it again")

    def check_write(self) -> None:
        if get_ident() != self._thread or self.ended or not (self.group.has_room or self._replaying):
            self.check_open()
            if (status := self.group.status()).phase == "member":
                raise NoRoomError(f"{status.name} waits for {status.obstacle}; await wait_for_room() before writing")
            if status.phase == "evicted" and self._answers_for is not None:
                raise self._reopening()

    def send(self, payload: bytes, name: str, /) -> None:
        self._sent += 1
        if name:
            tag = self.group.send(payload, name, applied=True, to="holders")
            self.holder.last_writes[name] = tag
            self._last_of_holders = tag.counter
        else:
            self.last_write = self.group.send(payload, applied=True)
        if self._timer is None:  # every write comes here, so it spares a call
            self._maintain_later()

    def send_sequel(self, payload: bytes, name: str, /) -> None:
        with self.group.beyond_room():
            self.send(payload, name)

    def send_anchor(self, note: bytes = ANCHOR) -> Tag:
        """Send an empty batch that stands for all that is applied here."""
        self.document.send_empty(note)
        assert self.last_write is not None
        if note != ANCHOR:
            self._last_of_holders = self.last_write.counter
        return self.last_write

    @property
    def anchor(self) -> Tag | None:
        """The batch by which a token can be shortened: `last_write`, unless a held name was written since."""
        return self.last_write if self.last_write and self.last_write.counter > self._last_of_holders else None

    @override
    def sweep_later(self) -> None:
        if self._sweeping is None and (self.expiring or self._expiring_of_followers or self.records) and not self.ended:
            # Members look at different times, so that few of them remove the same entry.
            pause = SWEEP_S * len(self.group.members) * random.uniform(0.5, 1.5)
            self._sweeping = self.loop.call_later(pause, self._sweep)

    @override
    def sweep_records(self, name: str) -> None:
        super().sweep_records(name)
        self._record_sweeper.watch(name)
        self.sweep_later()

    def _count_writes(self, origin: str, after: int, last: int) -> int:
        has_loaded = hasattr(self, "document")
        return self.document.empty_batches.writes(origin, after, last) if has_loaded else last - after

    def sweep_for_followers(self, name: str) -> None:
        """Have the expired entries of a map removed from now on, since followers do not remove them."""
        if name not in self.expiring and name not in self._expiring_of_followers:
            entries = SharedMap(self.document, (Map.code + name,))
            self._expiring_of_followers[name] = ExpiringMap(entries, lambda: self.now_us() / 1e6)
            self.sweep_later()

    def _take_follower(self, link: ClientLink) -> None:
        if self._followers is None:
            raise LinkError(f'{self.name} serves no followers: open it with followers="read" or "write"', REFUSED)
        if self._server is None:
            raise LinkError(f"{self.name} has not entered its group yet", EARLY)
        self._server.take(link)

    def _load(self) -> None:
        """Make the document from the group's state. The group calls this before it applies any message."""
        self.loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._process = os.getpid()
        self.group_id = f"{self.group.status().group}/{self.group.id}"
        self.clock = GroupClock(self.group)
        self.document = Document(self.group.identity, self.group.state, self, self._history)
        self.document.versions.group = self.group_id
        self.document.storage.defers = True
        self._record_sweeper = RecordSweeper(self.document)
        for name in self.records:
            self._record_sweeper.watch(name)
        self._replayer = LostBatchReplayer(self.document)
        self._comparer = self.comparer_of(self.document.comparison)
        self.document.comparison.send = self.send_note
        self._announcer = presence.Announcer(
            self.presence, self.group, self.loop, self.check_read, self.now_us, self.send_note
        )
        self.holder.load()

    def comparer_of(self, comparison: Comparison) -> Comparer:
        """Return a comparer for the values that all members keep, or for those of a held name."""
        comparer = Comparer(self.group, comparison, self._end_batch, _shown, _REMEDY)
        comparer.interval = self._compare_every
        comparer.tell = partial(self._alarm, comparer)
        return comparer

    def _alarm(self, comparer: Comparer, text: str) -> None:
        self._alarms = {each: its for each, its in (self._alarms | {comparer: text}).items() if its}
        self.group.difference = "; ".join(self._alarms.values())

    def _flush(self) -> None:
        self.document.storage.save()

    def send_note(self, note: bytes) -> None:
        """Send an empty batch with a note."""
        last_write = self.last_write  # `replicated` waits for writes, not for notes
        self.document.send_empty(note)
        self.last_write = last_write

    def _end_batch(self) -> bool:
        self.document.interrupt()
        return True

    def _apply(self, message: Message) -> None:
        """Apply a delivered message to the document, and pass its note to the protocol that it belongs to."""
        try:
            if not (name := message.topic) or name in self.document.holdings.held:
                note = self.document.receive(message.tag, message.payload, name)
            else:
                note = b""
                self.document.skip(message.tag)
            if name and note:
                self.holder.hear(message.tag, name, note)
            elif note == CLAIM:
                self.migrations.hear(message.tag)
            elif note.startswith(presence.MARK):
                self._announcer.hear(message.tag.origin, note)
            elif note and note != ANCHOR and not note.startswith(RESERVES):
                self._comparer.hear(message.tag, note)
        except VersionError:
            raise  # the member stops, and gets the batch again after its upgrade
        except FormatError as error:
            _log.error("%s ignores message %s: %r", self.group.name, message.tag.dot, error)
        self.progress.set()
        self._maintain_later()

    def _observe(self, event: Event) -> None:
        """Follow an event of the group, and pass it on to the application unless it is `Stable` or `Skipped`."""
        if type(event) is Stable:
            tag = event.tag
            document = self.document
            if tag.origin == document.origin:
                self.holder.stable = tag.counter
            if document.stable((tag.origin, tag.counter)):
                self._maintain_later()
            return
        if type(event) in _OF_MULTICASTS:
            self.holder.observe(event)
            self.progress.set()
            self._maintain_later()
            if type(event) is Skipped:
                return
        elif type(event) is Lost:
            self._handle_loss(event)
        elif type(event) is MembershipChanged and event.joined:
            self._has_joined |= self.group.identity in event.joined
            self._announcer.repeat()
        if type(event) is MembershipChanged and (event.left or event.evicted):
            self.document.former.note(left=event.left, evicted=event.evicted)
            self._maintain_later()
            if event.evicted and self.on_evictions is not None:
                self.on_evictions(event.evicted)
        if self._observer is not None:
            self.loop.call_soon(self._observer, event)  # the first events come before the replica is entered

    def _handle_loss(self, event: Lost) -> None:
        """Apply a lost batch again if this host is responsible for that. Otherwise add it to `lost`."""
        if (batch := lost_batch(event)) and not self._replay(event):
            if not self._unreported:
                self.loop.call_soon(self._report_losses)
            self._unreported.append(batch)
            self.lost.append(batch)
            if self._lost_file:
                try:
                    append_to_file(self._lost_file, batch)
                except OSError as error:
                    _log.error("%s: cannot write %s: %s", self.group.name, self._lost_file, error.strerror)

    def _replay(self, event: Lost) -> bool:
        """Apply a lost batch again as a new one, and return whether that was done.

        The journal stores the new batch in one record with the taking of the event, so the batch counts exactly once.
        """
        if self._answers_for is None or not self._answers_for(event.dot.origin):
            return False
        self._replaying = True  # there is always room inside `observe`
        try:
            done = event.certain and self._replayer.replay(event.dot.origin, event.payload)
        finally:
            self._replaying = False
        self.discarded_batches += not done
        return done

    def _reopening(self) -> NoRoomError:
        return NoRoomError(f"{self.group.name} was evicted and is opening again; await wait_for_room() before writing")

    def _report_losses(self) -> None:
        for certain, verb in ((True, "lacks"), (False, "may lack")):
            if batches := [each for each in self._unreported if each.certain == certain]:
                paths = sorted({"/".join(write.path) for each in batches for write in each.writes})
                _log.warning(
                    "%s: its group %s %d batches that %s wrote to %.200s; Replica.lost has their writes",
                    self.group.name,
                    verb,
                    len(batches),
                    ", ".join(sorted({each.dot.origin for each in batches})),
                    ", ".join(map(repr, paths[:10])),
                )
        self._unreported = []

    def _maintain_later(self) -> None:
        if self._timer is None:
            self._timer = self.loop.call_later(MAINTENANCE_DELAY_S, self._maintain)

    def _maintain(self) -> None:
        """Let the document do a step of its maintenance.

        The empty batches that it sends do not count as `last_write`.
        """
        self._timer = None
        if self.ended:
            return
        last_write = self.last_write
        try:
            self.store()  # so that `stop` knows whether a failing journal lacks a write
            self._forget_former_members()
            if self.document.maintain():
                self._timer = self.loop.call_soon(self._maintain)
        except CausalcastError:  # no room or no disk for the empty batch; `_watch` learns of anything final
            self._maintain_later()
        except BaseException as error:
            self.crash(error)
            raise
        self.last_write = last_write

    def _forget_former_members(self) -> None:
        """Have the document forget former members. In an idle group the first member ends the epochs for that."""
        group = self.group
        members = group.members
        needs_epochs = self.document.former.forget_due({*members, group.identity}, self.loop.time())
        if needs_epochs and self.document.timeline.idle and members.names[0] == group.identity:
            self.document.send_empty()

    def _sweep(self) -> None:
        self._sweeping = None
        more = False
        if (now := self.clock.earliest_s()) is not None:
            for each in list((self._expiring_of_followers | self.expiring).values()):
                with suppress(CausalcastError):  # there is no room now, or the name has been given to another type
                    more |= each._sweep(now)
        with suppress(CausalcastError):
            more |= self._record_sweeper.sweep()
        if more:
            self._sweeping = self.loop.call_soon(self._sweep)
        self.sweep_later()

    async def _watch(self) -> None:
        """Wait for the end of the group, and then end this host."""
        try:
            async for _ in self.group:
                pass
        except CausalcastError as error:
            if isinstance(error, EvictedError) and not self._journaled:  # a journal tells more at the next start
                for event in error.unconfirmed:
                    self._handle_loss(event)
            self.end(_unwrapped(error))
        else:
            self.end(None)

    def end(self, failure: CausalcastError | None) -> None:
        """Send and apply nothing any more. A worker's listeners and values outlast an eviction."""
        self.reopens = isinstance(failure, EvictedError) and self._answers_for is not None
        failure = None if self.reopens else failure
        if self._watcher is not None:
            self._announcer.stop()
        if self._sweeping is not None:
            self._sweeping.cancel()
        if self._server is not None:
            self._server.stop()
        self.ended = True
        self.failure = self.failure or failure
        self.progress.set()
        self.finished.set()
        if self._comparing is not None:
            self._comparing.cancel()
        self.holder.stop()
        for iterator in () if self.reopens or self.keeps_iterators else self.feed.iterators:
            iterator.end(failure or StopAsyncIteration())


def _shown(name: str) -> str:
    return f"{'/'.join(names(path_of(name)))!r:.100}"


def _unwrapped(error: CausalcastError) -> CausalcastError:
    return error.__cause__ if isinstance(error.__cause__, FormatError) else error
