"""`Bus` runs a member for its subscriptions, and replaces that member whenever it is evicted."""

from __future__ import annotations

import asyncio
import logging
from itertools import cycle
from typing import TYPE_CHECKING, Any, Self, TypedDict, Unpack

from msgspec.structs import asdict, replace

from causalcast import protocols
from causalcast.model import CausalcastError, EvictedError, GroupClosedError, Message
from causalcast.protocols.registry import means_the_system_tcb, require
from causalcast.protocols.topics import TOPICS
from causalcast.runtime.api import opening
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.api.launch import PRODUCTION_STACK
from causalcast.runtime.bus.subscription import Subscription
from causalcast.runtime.bus.topics import LOSS_NOTICE, TopicTable
from causalcast.runtime.hosts.status import Status
from causalcast.runtime.limits import REDIAL_FIRST_S, REDIAL_MOST_S
from causalcast.waiting import Backoff

if TYPE_CHECKING:
    import os
    from collections.abc import Iterator, Mapping, Sequence

    from causalcast.runtime.api.group import Group
    from causalcast.runtime.transport.tls import Tls

logger = logging.getLogger("causalcast")


class BusOptions(TypedDict, total=False):
    """The arguments that a bus passes on to `causalcast.open`, which explains them."""

    stack: str | protocols.Stack | None
    group: str
    advertise: str | None
    secret_file: str | os.PathLike[str] | None
    tls: Tls | None
    frame_limit: int
    keep_alive: float


class BusStatus(Status, frozen=True):
    """The `Status` of a bus's present member, whose counters begin anew after an eviction, and that of its readers."""

    subscriptions: int = 0
    """How many subscriptions are entered."""
    topics: int = 0
    """How many topics they read."""
    gaps: int = 0
    """How many gaps all readers together have been given."""
    rejoins: int = 0
    """How often the bus has joined again after an eviction."""


class Bus:
    """Publish and subscribe, the same on all five systems. `async with` enters the group, and leaves it.

    `name`, `listen`, `peers`, `join` and the `options` (`stack`, `group`, `advertise`, `secret_file`, `tls`,
    `frame_limit` and `keep_alive`) mean what they do for `causalcast.open`, and raise the same errors. But names and
    topics are plain text on every stack, and "TCB" is always the default stack. A bus has no journal and no state.

    A member that is evicted joins again by itself. Meanwhile `publish` waits, and afterwards all its readers get a gap.
    So do the readers elsewhere of the topics in which its last publications may be lost.

    A bus belongs to the event loop that entered it. Threaded programs use `SyncBus`.
    """

    def __init__(
        self,
        name: str,
        *,
        listen: str,
        peers: Mapping[str, str] = opening.NO_PEERS,
        join: str | Sequence[str] = (),
        **options: Unpack[BusOptions],
    ) -> None:
        if unknown := sorted(options.keys() - BusOptions.__optional_keys__):
            known = ", ".join(BusOptions.__annotations__)
            raise TypeError(f"a bus takes {known}, but not {unknown[0]}; for a journal or a state, use causalcast.open")
        chosen = options.get("stack")
        self._stack = protocols.stack(PRODUCTION_STACK if chosen is None or means_the_system_tcb(chosen) else chosen)
        require(self._stack, "leave", "a bus")
        require(self._stack, "unsubscribe", "a bus")
        self.name = name
        """The name of this member."""
        self._options: dict[str, Any] = {**options, "stack": self._stack, "listen": listen}
        self._way_in: dict[str, Any] = {"peers": peers, "join": join}
        self._begin_anew()

    def _begin_anew(self) -> None:
        self._group = self._open(**self._way_in)
        """The member that runs, or is being opened."""
        self._table = TopicTable(self._stack.plain_topic)
        self._published: dict[str, str] = {}
        """The keys of the last `TOPICS` topics to which the present member has published, by name."""
        self._unconfirmed: set[str] = set()
        """The keys of further topics in which an eviction may lose messages of the present member."""
        self._is_in = asyncio.Event()
        """Set while the member is in its group, and after the end of the bus."""
        self._running: asyncio.Task[None] | None = None
        self._is_closing = False
        self._rejoins = 0

    def _open(self, *, peers: Any = opening.NO_PEERS, join: str | Sequence[str] = ()) -> Group:
        def plain(name: Any) -> Any:
            return self._stack.plain_name(name) if isinstance(name, str) else name  # `open` refuses the rest

        if hasattr(peers, "items"):
            peers = {plain(name): address for name, address in peers.items()}
        return opening.open(plain(self.name), peers=peers, join=join, stable=False, **self._options)

    @property
    def address(self) -> str:
        """The address on which this member listens, with its real port."""
        return self._group.address

    @property
    def payload_limit(self) -> int:
        """The largest payload in bytes that `publish` takes."""
        return self._group.payload_limit

    def subscribe(self, topic: str, *topics: str) -> Subscription:
        """Return a new reader of these topics, for `async with`. A name has 1 to 255 bytes, and no wildcards."""
        return Subscription(self._table, (topic, *topics))

    async def publish(self, topic: str, payload: bytes) -> None:
        """Send `payload` to all subscriptions of `topic`, those of this bus included. It needs no subscription.

        The message follows all that this bus has received or published before. The call returns once the message is on
        its way. It waits under backpressure and while the member joins again; if it is cancelled, nothing was sent.

        Raises `TopicError`, `PayloadTooLargeError`, `GroupClosedError`, `TypeError` if `payload` is not bytes, and
        `NoRoomError` if so much waits for unreachable members that only an operator can help.
        """
        table = self._table
        if table.is_turn_due:
            await table.give_turn()
        if payload == LOSS_NOTICE:
            raise ValueError(f"the payload {payload!r} is the bus's own notice of lost publications")
        while True:
            # The names are forgotten at an eviction and at the end, so a known one needs no further check.
            key = self._published.get(topic) or await self._prepare_topic(topic)
            group = self._group
            try:
                tag = await group.broadcast(payload, key)
            except (EvictedError, GroupClosedError):
                if self._is_closing:
                    raise
                if group is self._group:
                    self._pause_publishing()
            else:
                if key in table.topics:
                    table.hand_out(key, [Message(payload, tag, key)])
                return

    def status(self) -> BusStatus:
        """Return a snapshot of this bus's health and counters. `GroupCollector` makes metrics of it."""
        table = self._table
        return BusStatus(
            **asdict(replace(self._group.status(), name=self.name)),
            subscriptions=len(table.subscriptions),
            topics=len(table.topics),
            gaps=table.gaps,
            rejoins=self._rejoins,
        )

    async def close(self, timeout: float | None = None) -> None:
        """Leave the group, once the others have all publications or `timeout` seconds (default 5) have passed."""
        self._is_closing = True
        self._end(GroupClosedError(f"the bus {self.name} is closed"), is_failure=False)
        if self._running is not None:
            self._running.cancel()
        try:
            await self._group.close(timeout)
        finally:
            if self._running is not None:
                await asyncio.wait([self._running])

    async def __aenter__(self) -> Self:
        if self._running is not None:
            raise RuntimeError("a bus can be entered once; make another")
        await self._enter()
        self._table.attach(self._group)
        self._is_in.set()
        self._running = asyncio.create_task(self._run(), name=f"causalcast runs the bus {self.name}")
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    # ------------------------------------------------------------------ inside

    async def _enter(self) -> None:
        """Enter the group for the first time."""
        await self._group.__aenter__()

    async def _prepare_topic(self, topic: str) -> str:
        """Wait until the member is in its group, note that it publishes to `topic`, and return that topic's key."""
        key = self._table.key_of(topic)
        self._table.check_open()
        while not self._is_in.is_set():
            await self._is_in.wait()
            self._table.check_open()
        if len(self._published) >= TOPICS:
            del self._published[next(iter(self._published))]
        self._published[topic] = key
        return key

    def _pause_publishing(self) -> None:
        self._is_in.clear()
        self._unconfirmed.update(self._published.values())
        self._published.clear()

    def _end(self, error: BaseException, *, is_failure: bool) -> None:
        self._table.end(error, is_failure=is_failure)
        self._published.clear()
        self._is_in.set()

    async def _run(self) -> None:
        """Hand out the events of one member after another. An unexpected error reaches all readers and publishers."""
        lost: set[str] = set()
        try:
            while True:
                try:
                    await self._serve(self._group, lost)
                    return
                except EvictedError:
                    self._table.detach()
                    self._pause_publishing()
                    # Stability tells what the others surely have. Without it, any own publication may be lost.
                    unstable = GroupInternals(self._group).unstable_topics()
                    lost |= self._unconfirmed if unstable is None else unstable
                    self._unconfirmed = set()
                    logger.warning("%s is out of its group, and joins again", self.name)
                await self._join_again()
        except Exception as error:
            logger.exception("the bus %s has stopped", self.name)
            self._end(error, is_failure=True)

    async def _serve(self, group: Group, lost: set[str]) -> None:
        """Announce the `lost` topics of earlier members, and hand out the events of `group`. Raises `EvictedError`."""
        for key in sorted(lost):
            await group.broadcast(LOSS_NOTICE, key)
            lost.remove(key)
            self._unconfirmed.add(key)
        self._is_in.set()
        table = self._table
        internals = GroupInternals(group)
        async for event in group:
            table.dispatch(internals.with_ready_events(event))
            if table.is_turn_due:
                await table.give_turn()

    async def _join_again(self) -> None:
        """Replace the evicted member, however many attempts that takes."""
        ways = self._ways_back(GroupInternals(self._group).former_contacts())
        await self._group.close(0)
        backoff = Backoff(REDIAL_FIRST_S, REDIAL_MOST_S)
        for way in ways:
            self._group = self._open(**way)
            try:
                await self._group.__aenter__()
            except (CausalcastError, OSError) as error:
                logger.error("%s cannot join again, and goes on trying: %s", self.name, error)
                await backoff.pause()
            else:
                break
        self._rejoins += 1
        self._table.attach(self._group)

    def _ways_back(self, former: list[str]) -> Iterator[dict[str, Any]]:
        """Yield the `peers` or `join` of each attempt, for ever. `former` has the addresses of the group's members.

        These come first, since a contact may have gone. The group's founder has only these: it must not found another.
        """
        ways = [{"join": former}] if former else []
        return cycle([*ways, self._way_in] if any(self._way_in.values()) or not ways else ways)
