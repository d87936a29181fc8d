"""A worker is the replica of one process of a web server. It takes a slot, and outlives its member's evictions."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final, Self, Unpack, cast, override

from causalcast.datatypes.comparing.comparer import COMPARE_S
from causalcast.datatypes.core.errors import TokenError
from causalcast.datatypes.core.options import Followers, GroupOptions, check_options
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.hosting.holder import names_to_hold
from causalcast.datatypes.hosting.host import GroupHost
from causalcast.datatypes.hosting.machines import Quorum
from causalcast.datatypes.hosting.termination import GRACE_S, entering
from causalcast.datatypes.replica import Replica
from causalcast.datatypes.replica_base import CurrentDocument, NotEntered
from causalcast.datatypes.workers.machine import Caretaker, Machine
from causalcast.model import CausalcastError, Event, EvictedError, GroupClosedError, NoRoomError, Roster
from causalcast.runtime import Group, JoinError, JournalError
from causalcast.runtime.slots import ATTEMPT_PAUSE_S, Slot
from causalcast.support.printable import logger_named
from causalcast.support.waiting import SLOW_POLL_S, poll_until

RESUME_S: Final = 10.0
"""How long a worker that was closed for a fork waits, in another slot, for what it had seen in its last one.

Then entering raises `TimeoutError`, once. The next attempt goes on with what the group has.
"""

_log = logger_named("causalcast.datatypes")


def worker(  # noqa: PLR0913 - all but the first by name
    folder: str | os.PathLike[str],
    *,
    listen: str = "127.0.0.1:7400",
    join: str | Sequence[str] = (),
    advertise: str | None = None,
    machine: str | None = None,
    timeout: float | None = None,
    history: int = 0,
    observe: Callable[[Event], object] | None = None,
    compare_every: float = COMPARE_S,
    holds: Iterable[str] = (),
    catch_up: float = 0,
    followers: Followers = None,
    **options: Unpack[GroupOptions],
) -> Worker:
    """Return the replica of one worker of a web server. Use it with `async with`, or give it to `SyncReplica`.

    All workers of a machine make the same call. Entering takes a free slot N in `folder`: the name `MACHINE-N`, the
    port of `listen` plus N, and a journal. Nothing is opened before entering, so the call may stand at the top of a
    module.

    A worker that is recycled or killed leaves its slot to its successor. If a slot stays vacant for 5 s, a running
    worker takes over its writes and removes it. A worker whose journal is lost copies the data from the other members,
    or starts empty if there are none.

    Args:
        folder: The directory in which this machine's workers keep their data. A missing directory is created.
        listen: The `host:port` of slot 0.
        join: The address of slot 0 of each other machine. The list may include this machine. The very first start waits
            for all listed machines.
        advertise: The address at which other machines reach slot 0, if it differs from `listen`. If `listen` names
            every interface, the default is the host name.
        machine: The first part of the members' names. The default is the host name and the port at the first start.
        timeout: The seconds that entering may take.
        history: As for `open`, and so are `observe`, `compare_every`, `holds`, `catch_up`, `followers` and `options`.

    Raises:
        GroupClosedError: On entering, if the worker still waits 5 s after the program has caught SIGTERM or SIGINT.
        JoinError: On entering, if an application with another directory has one of these ports.
        JournalError: On entering, if the directory belongs to another machine. All other errors are those of `open`.
    """
    check_options(history, observe, (compare_every, timeout, catch_up), followers, options)
    if taken := sorted({"name", "journal", "peers"} & options.keys()):
        raise TypeError(f"a worker finds its own name, journal and peers; leave out {', '.join(taken)}")
    if options.get("durability") == "none":
        raise ValueError("a worker needs its journal: durability is 'every-message' or 'interval', not 'none'")
    if machine is not None:
        Roster((f"{machine}-255+00000000",))  # raises for a name that is too long
    others = [join] if isinstance(join, str) else join
    settings = {"history": history, "compare_every": compare_every, "holds": names_to_hold(holds), **options}
    settings["followers"] = followers
    shared = Machine(folder, machine, listen, advertise, list(filter(None, others)), settings)
    return Worker(shared, observe, timeout, catch_up)


class Worker(Replica):
    """A replica in a slot of a directory, which `worker` creates. A closed worker can be entered again.

    After an eviction the worker resynchronizes by itself, and its handles, subscribers and presence stay valid.
    Meanwhile reads show the last values, writes raise `NoRoomError`, and the methods that wait keep waiting.
    Afterwards, subscribers get one `Change` without edits that names every top-level value.

    The worker then replays each of its lost batches once. A batch stays in `lost`, with a warning in the log, if it is
    a migration, if it removes a whole value that still exists, if its position in a text is gone, if its name now has
    another type, or if the group may have it already. The last case arises only after a disk was restored or cloned.
    """

    _grace_s = GRACE_S

    def __init__(
        self, machine: Machine, observe: Callable[[Event], object] | None, timeout: float | None, catch_up: float = 0
    ) -> None:
        super().__init__(cast("GroupHost", NotEntered()), timeout, catch_up)
        self._document = cast("Document", CurrentDocument(self))
        self._machine = machine
        self._observe = observe
        self._slot: Slot | None = None
        self._newest: GroupHost | None = None
        """The host that is open, or is being opened."""
        self._tasks: list[asyncio.Task[None]] = []
        self._resume: tuple[int | None, str] = None, ""
        """The number of the slot and the token with which this worker was suspended."""
        self._reopened = asyncio.Event()
        """Set when an attempt to open again after an eviction has ended, and when the worker stops."""

    @override
    def __repr__(self) -> str:
        return f"<Worker in {str(self._machine.slots.folder)!r}>"

    @override
    async def __aenter__(self) -> Self:
        if self._slot is not None:
            raise RuntimeError(f"{self!r} is entered already; close it first")
        preferred, token = self._resume
        self._resume = (None, "")
        slot = self._machine.slots.claim(preferred)
        self._slot = slot
        self._is_entered = False
        self._reopened = asyncio.Event()
        self._caretaker = Caretaker(self._machine, slot, self._open_host)
        self._tasks = [asyncio.create_task(self._caretaker.run())]
        try:
            async with entering(f"the worker in {slot.journal.parent}", self._timeout, self._grace_s, self._waiting):
                await self._open(slot)
                self._tasks.append(asyncio.create_task(self._reopen(slot)))
                if token:
                    with suppress(TokenError):  # the group has begun anew
                        await self.wait_for(token, RESUME_S)
                await self._catch_up.run(self._host)
        except BaseException:
            await self._stop(None, leave=False)
            raise
        self._is_entered = True
        return self

    @property
    @override
    def group(self) -> Group:
        """The member that runs now, or is being opened. An eviction replaces it."""
        return (self._newest or self._host).group

    @override
    async def wait_for(self, token: str, timeout: float | None = None) -> None:
        loop = asyncio.get_running_loop()
        end = None if timeout is None else loop.time() + timeout

        def wait_at_present_host() -> Awaitable[None]:
            seconds_left = end and max(0, round(end - loop.time(), 3))
            return Replica.wait_for(self, token, seconds_left)

        await self._when_open(wait_at_present_host, end)

    @override
    async def wait_for_room(self) -> None:
        await self._when_open(lambda: Replica.wait_for_room(self), None)

    @override
    async def close(self, timeout: float | None = None) -> None:
        """Close, and free the slot for the next worker. Values can still be read."""
        await self._stop(timeout, leave=False)
        self._forget_presence()

    @override
    async def wait_closed(self) -> None:
        """As `Replica.wait_closed`. An eviction does not end a worker, which opens again."""
        await Replica.wait_closed(self)
        while self._host.reopens or not self._host.ended:
            await self._when_open(lambda: Replica.wait_closed(self), None)

    @override
    async def hold(self, name: str, *, anew: bool = False) -> None:
        """As `Replica.hold`, for this slot's present member alone. For all workers, give `holds` to `worker`."""
        await super().hold(name, anew=anew)

    @override
    async def leave(self, timeout: float | None = None, *, force: bool = False) -> None:
        """Leave the group, and free the slot. The next worker that takes it joins as a new member."""
        if not force and (host := self._open_host()) is not None:
            await host.prepare_leave(timeout)
        await self._leave(timeout, force=force)

    @override
    async def _leave(self, timeout: float | None, *, force: bool) -> None:
        try:
            await self._stop(timeout, leave=True, force=force)
        finally:
            self._forget_presence()

    async def _suspend(self) -> None:
        """Close until the next entering, which restores this process's presence and waits for what it has seen."""
        slot = self._slot
        host = self._open_host()
        if host is not None:
            host.keeps_iterators = True
        await self._stop(None, leave=False)
        if slot is not None and host is not None:
            self._resume = slot.number, str(host.document.timeline.token(host.group_id))

    def _has_opened(self) -> bool:
        """Return whether this worker has ever had a host, which may have ended since."""
        return not isinstance(self._host, NotEntered)

    def _is_needed(self) -> bool:
        """Return whether the program counts on this replica even while it makes no call."""
        host = self._host
        if not self._has_opened():
            return False
        return bool(host.feed.callbacks or host.feed.iterators or host.presence.callbacks or host.presence.own)

    def _forget_presence(self) -> None:
        if self._has_opened():
            self._host.presence.forget_own()

    def _open_host(self) -> GroupHost | None:
        """Return the present host, or `None` if there is none or it has ended."""
        return self._host if self._has_opened() and not self._host.ended else None

    @override
    async def _replicated(self, quorum: Quorum) -> None:
        """Wait as `Replica._replicated` does. After an eviction, first wait until the lost writes are made again."""
        first = self._host
        discarded_batches = self._host.discarded_batches

        def has_replayed() -> bool:
            """Return whether no lost write is still to be made again. Raises if the host has ended before that."""
            if self._host is first or not self._host.expects_losses:
                return True
            self._host.check_open()
            return False

        async def once_replayed() -> None:
            await poll_until(has_replayed, every_s=SLOW_POLL_S)
            host = self._host
            has_discarded_writes = host is not first and host.discarded_batches > discarded_batches
            if has_discarded_writes:
                raise EvictedError(f"{self.group.name} was evicted, and could not apply some writes again; see `lost`")
            await Replica._replicated(self, quorum)

        await self._when_open(once_replayed, None)

    @override
    async def _migrate[T](self, function: Callable[[], T]) -> T:
        return await self._when_open(lambda: Replica._migrate(self, function), None)

    async def _open(self, slot: Slot) -> None:
        """Open a host in a slot. After an eviction, tell the listeners that every value may have changed."""
        previous = self._host if self._has_opened() else None
        host = await self._machine.open(slot, self._observe, previous, self._set_newest)
        self._host = host
        if previous is not None:
            host.announce_reload(previous.document, host.group.identity)
        await host.decode()

    def _set_newest(self, host: GroupHost) -> None:
        self._newest = host

    async def _reopen(self, slot: Slot) -> None:
        """Open a new host after each eviction, until one ends in another way."""
        while True:
            host = self._host
            await host.finished.wait()
            if not host.reopens:
                return
            _log.warning("%s was evicted from its group, and reopens", host.group.name)
            await host.group.close()
            while self._host is host:
                try:
                    await self._open(slot)
                except (JoinError, JournalError, OSError) as error:
                    _log.error("%s cannot open again, and keeps trying: %s", host.group.name, error)
                    await asyncio.sleep(ATTEMPT_PAUSE_S)
                except CausalcastError as error:
                    _log.error("%s cannot open again: %s", host.group.name, error)
                    host.end(error)
                    break
            self._reopened.set()

    async def _when_open[T](self, work: Callable[[], Awaitable[T]], end: float | None) -> T:
        """Await `work` once a host is open, and again whenever an eviction interrupts it.

        `end` bounds the waiting for a host.
        """
        while True:
            while self._host.reopens:
                self._reopened.clear()
                try:
                    async with asyncio.timeout_at(end):
                        await self._reopened.wait()
                except TimeoutError:
                    raise TimeoutError(f"{self._host.group.name} was evicted, and is not back yet") from None
            host = self._host
            try:
                return await work()
            except EvictedError, GroupClosedError, NoRoomError:
                is_due_to_eviction = host.reopens if host.ended else host.group.evicted
                if not is_due_to_eviction:
                    raise
                await host.finished.wait()

    async def _stop(self, timeout: float | None, *, leave: bool, force: bool = True) -> None:
        """Let take-overs end, stop the tasks and the host, and free the slot. Do nothing if no slot is taken."""
        slot = self._slot
        self._slot = None
        if slot is None:
            return
        async with AsyncExitStack() as steps:  # each runs although an earlier one is cancelled; the last comes first
            steps.callback(slot.release)
            steps.callback(self._reopened.set)
            steps.push_async_callback(self._stop_host, timeout, leave, force)
            steps.push_async_callback(self._stop_tasks)
            await self._caretaker.finish()

    async def _stop_tasks(self) -> None:
        self._catch_up.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)

    async def _stop_host(self, timeout: float | None, leave: bool, force: bool) -> None:
        self._newest = None
        if self._has_opened() and self._host.loop is asyncio.get_running_loop():  # else it was closed there
            await self._host.stop(timeout, leave=leave and not self._host.ended, force=force)
