"""This module lets a TCB member enable multicasts, and start (hold) or stop (drop) storing a topic's rows.

A new holder copies the topic's rows from an existing holder, the *giver*, over one RPC, while the giver keeps changing
them. For the last round the new holder pauses the topic, and gets the giver's causal cut with the last changes. The cut
says which messages the rows contain, so each multicast is either in the rows or applied afterward, and never both.

If anything goes wrong, the new holder ends the pause, deletes what it has, and asks another holder. A call of `hold` or
`drop` does not outlast its process: the next start undoes what was half done.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.model import LastHolderError, ProcessId, TopicError
from causalcast.model.roster import member_name
from causalcast.protocols.tcb.multicast.holders import COMING, GOING, HOLDING
from causalcast.protocols.tcb.multicast.layer import Multicast, TopicCut
from causalcast.runtime.hosts.state import StateTable, TableCopy
from causalcast.runtime.hosts.tcb.reachability import Reachability
from causalcast.runtime.hosts.tcb.transfer import chunks_of, whole_rows
from causalcast.runtime.journal.inputs import HoldingStep, Installed
from causalcast.runtime.limits import ABSENT_S, ASK_AGAIN_S, ASK_S, CUT_S, SILENCE_S, STATE_CHUNK_BYTES
from causalcast.runtime.links.rpc import ROWS, FetchTopic, PeerAnswer, Question, Rpc
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import LinkError
from causalcast.support.waiting import poll_until

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class Round(msgspec.Struct, frozen=True):
    """A request, by a member that is copying a topic, for the rows that have changed since the last round."""

    needed: dict[str, int] | None = None
    """Set in the last round of a topic's copy: for each origin, how many messages the copied rows must reflect."""


ASKED_AT_ONCE: Final = 128
"""The most topic names to send to a peer in one `Question` message."""

_ROUND: Final = msgspec.msgpack.Decoder(Round)
_CUT: Final[msgspec.msgpack.Decoder[TopicCut | None]] = msgspec.msgpack.Decoder(TopicCut | None)


class Holding:
    """Manages which topics one member stores. A method's `check` argument raises once the member has stopped.

    One call at a time holds or drops a topic, and one topic at a time is paused.
    """

    def __init__(
        self,
        host: MemberCore,
        table: StateTable,
        reachability: Reachability,
        flush_application: Callable[[], object],
    ) -> None:
        self._reachability = reachability
        self._flush_application = flush_application
        self._host = host
        self._mesh = host.mesh
        self._table = table
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """For each topic, the lock that serializes the calls of `hold` and `drop`, which start and stop storing it."""
        self._pausing = asyncio.Lock()
        self._waits: list[str] = []
        """Descriptions of what the running calls of `hold` and `drop` wait for, shown in the status."""
        self.unreachable_sender: ProcessId = ""
        """The unreachable sender of a multicast payload that has blocked delivery for `ABSENT_S`, or empty."""
        self._awaited: tuple[object, float] = None, 0.0
        """The dot of the missing payload that blocked delivery at the last tick, and since when it has."""
        self.preparing = 0
        """How many `prepare` blocks are open, in which the application starts storing its topics.

        `Lost` events wait while a block is open, because only a member that stores a topic can tell which of the
        topic's multicasts are void, and resend them.
        """

    @property
    def multicast(self) -> Multicast:
        """The protocol's layer for multicasts. It is only queried here, and changed through `perform`."""
        return self._host.protocol.multicast

    @property
    def waiting(self) -> str:
        """A description of what blocks the delivery of events, or a call of `hold` or `drop`."""
        if (dot := self.multicast.wants.state.first) is None:
            return "; ".join(self._waits)
        waits = f"its events wait for the payload of {dot[0]}:{dot[1]}"
        undecided = list(self.multicast.wants.yet_to_deny(dot))
        if undecided and dot[0] not in undecided:
            names = ", ".join(undecided)
            return f"{waits}, whose sender has gone; it needs an answer over a direct link from {names}"
        waits += f", which {dot[0]} or a recipient must send"
        return f"{waits}; it has no link to {dot[0]}" if self.unreachable_sender else waits

    def tick(self) -> None:
        """Check whether delivery has long been blocked on a payload from an unreachable sender."""
        now = time.monotonic()
        awaited = self.multicast.wants.state.first
        if awaited != self._awaited[0]:
            self._awaited = awaited, now
        self.unreachable_sender = ""
        is_overdue = now - self._awaited[1] > ABSENT_S
        if awaited is not None and is_overdue and not self._reachability.last_heard.is_heard(awaited[0]):
            self.unreachable_sender = awaited[0]

    @property
    def held(self) -> Collection[str]:
        """The topics whose state this member stores, as of the last event that the application has consumed."""
        return self.multicast.held

    def holdings(self) -> dict[str, tuple[ProcessId, ...]]:
        """Return, for each topic that is or was stored anywhere, the members that store its state (its holders)."""
        holders = self.multicast.holders
        return {topic: tuple(holders.of(topic)) for topic in holders.roles if topic}

    def is_mine(self, topic: str, to: Collection[ProcessId]) -> bool:
        """Return whether this member is a recipient of what it multicasts now."""
        return self.multicast.is_mine(topic, to)

    def recover(self) -> None:
        """After a restart, resume any paused topic, and roll back unfinished calls to start or stop storing topics."""
        multicast = self.multicast
        if multicast.paused:
            self._host.perform(HoldingStep("pause", ""))
        for topic in list(multicast.holders.roles) if self._host.membership.is_member else ():
            self._take_back(topic)

    def _take_back(self, topic: str) -> None:
        """Undo a half-finished `hold` or `drop` of `topic`, and delete its rows if this member does not store it."""
        role = self.multicast.holders.role(topic)
        if role in (COMING, GOING) and self._host.membership.is_member:
            self._host.perform(HoldingStep("drop" if role == COMING else "stay", topic))
        if role < HOLDING and topic not in self.multicast.held and self._host.membership.is_member:
            self._table.discard(topic)

    @contextlib.contextmanager
    def prepare(self) -> Iterator[None]:
        """Delay `Lost` events for the duration of the block, by counting it in `preparing`."""
        self.preparing += 1
        try:
            yield
        finally:
            self.preparing -= 1

    @contextlib.contextmanager
    def _waiting(self, what: str) -> Iterator[None]:
        self._waits.append(what)
        try:
            yield
        finally:
            self._waits.remove(what)

    async def _until(self, condition: Callable[[], bool], check: Callable[[], None], what: str) -> None:
        """Wait for `condition` without a time limit, and show `what` in the status meanwhile."""
        with self._waiting(what):
            check()
            while not await self._host.until(condition, ASK_AGAIN_S):
                check()
            check()

    # ------------------------------------------------------------------ beginning

    async def begin(self, check: Callable[[], None]) -> None:
        """Enable multicasts in the group, once every member has answered a query."""
        able: set[ProcessId] = set()
        while not self.multicast.is_on:
            check()
            if not (names := sorted({*self._host.protocol.present()} - able)):
                self._host.perform(HoldingStep("begin", ""))
                return
            with self._waiting(f"before the first multicast, {', '.join(names)} must answer or be evicted"):
                answers = await asyncio.gather(*map(self._is_reachable, names))
                able.update(name for name, is_able in zip(names, answers, strict=True) if is_able)
                if not all(answers):
                    await self._host.until(lambda: self.multicast.is_on, ASK_AGAIN_S)

    async def _ask(self, name: ProcessId) -> PeerAnswer | None:
        """Query the member `name` for its status, and return `None` if it does not answer soon."""
        address = self._mesh.address_of(name)
        answer = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(2 * ASK_S):
                answer = address and await self._mesh.ask(address, Question(member_name(self._host.name)))
        return answer if isinstance(answer, PeerAnswer) and answer.identity == name else None

    async def _is_reachable(self, name: ProcessId) -> bool:
        # A member that does not answer may be behind NAT, so it is enough that its messages arrive.
        return await self._ask(name) is not None or self._reachability.has_way_from(name)

    async def wait_for_holders(self, topic: str) -> None:
        """Wait briefly until some member is known to store `topic`, and the topic is not moving between members."""
        multicast = self.multicast
        multicast.holders.check(topic)
        if not multicast.holders.of(topic):
            await self._host.until(lambda: bool(multicast.holders.of(topic)), ASK_S)
        if multicast.is_changing_hands(topic):
            await self._host.until(lambda: not multicast.is_changing_hands(topic), 2 * CUT_S)

    # ------------------------------------------------------------------ the new holder

    async def hold(self, topic: str, check: Callable[[], None], *, anew: bool) -> None:
        """Announce that this member will store `topic`, copy the topic's rows, and wait until `Held` is consumed."""
        multicast = self.multicast
        holders = self.multicast.holders
        holders.check(topic)
        await self.begin(check)
        async with self._turns[topic]:
            await self._settled(topic, check)
            if topic in multicast.held:
                return
            self._host.perform(HoldingStep("hold", topic))
            undialled: dict[ProcessId, float] = {}
            try:
                while holders.role(topic) == COMING:
                    await self._fetch(topic, check, undialled, anew=anew)
            finally:
                self._take_back(topic)
            await self._settled(topic, check)

    async def _settled(self, topic: str, check: Callable[[], None]) -> None:
        """Wait until the application has consumed the event that says whether this member stores `topic`."""

        def is_told() -> bool:
            return (topic in self.multicast.held) == (self.multicast.holders.role(topic) >= HOLDING)

        await self._until(
            is_told, check, f"the application has to consume its events, for {topic!r} to move to another holder"
        )

    async def _fetch(
        self, topic: str, check: Callable[[], None], undialled: dict[ProcessId, float], *, anew: bool
    ) -> None:
        """Make one attempt to copy `topic` from a holder, or to begin it without rows if it has none.

        A copy needs both a link and a new connection. `undialled` has the running holders that lack one or both, as
        behind NAT, each with the time since when. They are given `SILENCE_S`. A holder that is down is waited for,
        since it may come back.
        """
        host = self._host
        holders = self.multicast.holders

        def able() -> list[ProcessId]:
            return [name for name in holders.of(topic) if self.multicast.may_copy_from(topic, name)]

        def givers() -> list[ProcessId]:
            return list(filter(self._mesh.is_connected, able()))

        def check_holders() -> None:
            check()
            now = time.monotonic()
            running = list(filter(self._reachability.is_reachable, able()))
            for name in undialled.keys() - running:
                del undialled[name]
            for name in {*running} - {*givers()}:
                undialled.setdefault(name, now)
            if running and all(now - undialled.get(name, now) > SILENCE_S for name in running):
                raise TopicError(
                    f"{host.name} cannot hold {topic!r}: it cannot dial its holder {', '.join(running)}, and no relay "
                    "carries a copy; open that port, or let a member that all can dial be the first holder"
                )

        what = f"a holder of {topic!r} must answer, or all members must confirm that the topic has no holder"
        await self._until(lambda: bool(givers()) or holders.is_orphaned(topic), check_holders, what)
        if not givers():
            if holders.is_orphaned(topic) and not anew:
                raise TopicError(f"all holders of {topic!r} have gone, with its state: hold it with anew=True")
            host.perform(HoldingStep("hold", topic))
            return
        giver = random.choice([name for name in givers() if name not in undialled] or givers())
        undialled.setdefault(giver, time.monotonic())
        try:
            with self._waiting(f"the state of {topic!r} is coming from {giver}"):
                await self._copy(topic, giver, check, lambda: undialled.pop(giver, None))
        except LinkError as error:
            host.log(logging.WARNING, f"could not copy {topic!r} from {giver}, and tries again: {error.reason}")
            check()
            self._table.discard(topic)
            await asyncio.sleep(random.uniform(0, ASK_AGAIN_S))

    async def _copy(
        self, topic: str, giver: ProcessId, check: Callable[[], None], on_answer: Callable[[], object]
    ) -> None:
        """Copy a topic's rows from `giver`, then their changes while these shrink, and last a consistent cut.

        Raises `LinkError`.
        """
        if (address := self._mesh.address_of(giver)) is None:
            raise LinkError(f"the address of {giver} is not known")
        async with self._mesh.rpc(address, FetchTopic(topic)) as rpc:
            await rpc.until(lambda: bool(rpc.peer))
            on_answer()
            size = await self._load(rpc, topic, check)
            if rpc.peer != giver or not self._mesh.is_linked(rpc):
                raise LinkError(f"{rpc.peer} listens at its address")
            while size > STATE_CHUNK_BYTES:
                await rpc.write(Round())
                before = size
                size = await self._load(rpc, topic, check)
                if 2 * size > before:
                    break
            while self.multicast.may_copy_from(topic, giver):
                async with self._pausing:
                    if await self._finish(rpc, topic, check):
                        return
                await asyncio.sleep(random.uniform(0, ASK_AGAIN_S))
            raise LinkError("it has gone, or holds the topic no longer")

    async def _finish(self, rpc: Rpc, topic: str, check: Callable[[], None]) -> bool:
        """Pause `topic`, fetch its last changed rows and version vector, and return whether its copy is complete."""
        host = self._host
        multicast = self.multicast
        check()
        host.perform(HoldingStep("pause", topic))
        try:
            await rpc.write(Round(multicast.passed_on()))
            await self._load(rpc, topic, check)
            if (cut := await rpc.read(_CUT)) is None:
                return False
            await self._until_stalled(lambda: multicast.has_delivered(cut))
            check()
            if not multicast.has_delivered(cut) or not multicast.may_copy_from(topic, rpc.peer):
                raise LinkError("it has gone, or messages that its state has seen do not come")
            host.perform(Installed(msgspec.msgpack.encode(cut)))
            return True
        finally:
            if multicast.paused and host.membership.is_member:
                host.perform(HoldingStep("pause", ""))

    async def _until_stalled(self, condition: Callable[[], bool]) -> bool:
        """Wait for a `condition` that depends on incoming messages, and return whether it holds.

        The wait ends only `CUT_S` after all messages in flight have arrived, since a timeout means copying the topic
        again.
        """
        host = self._host
        if await host.until(condition, ASK_AGAIN_S):
            return True
        arrivals = self._mesh.spawn(self._reachability.arrivals_of(host.protocol.present()))
        try:
            await poll_until(lambda: condition() or arrivals.done())
        finally:
            arrivals.cancel()
        return await host.until(condition, CUT_S)

    async def _load(self, rpc: Rpc, topic: str, check: Callable[[], None]) -> int:
        """Receive one round of a topic's rows into the table, and return their size in bytes."""
        pieces: list[bytes] = []
        size = 0
        last = False
        while not last:
            reply = await rpc.read(ROWS)
            self._mesh.update_reading()
            check()
            size += sum(len(key) + len(piece or b"") for key, piece, _ in reply.parts)
            for key, value in whole_rows(reply, pieces):
                self._table.part(topic).write(key, value)
            last = reply.last
            await asyncio.sleep(0)
        return size

    # ------------------------------------------------------------------ the giver

    async def serve(self, rpc: Rpc, topic: str) -> None:
        """Send the rows of `topic` and their version vector to a member that copies it. Ends with `LinkError`."""
        host = self._host
        multicast = self.multicast

        def may_give() -> bool:
            return topic in multicast.held and multicast.holders.role(topic, rpc.peer) == COMING

        if not await self._until_stalled(may_give) or not self._mesh.is_linked(rpc):
            raise LinkError(f"{host.name} does not hold {topic!r}, or has not learned that {rpc.peer} does")
        rpc.keep_open()
        part = self._table.part(topic)
        with contextlib.closing(TableCopy(part)) as copy:
            await self._write(rpc, copy.rows())
            while True:
                needed = (await rpc.read(_ROUND)).needed
                self._mesh.update_reading()
                cut = None if needed is None else await self._cut(topic, needed)
                if part.is_discarded or not host.membership.is_member:
                    raise LinkError(f"{host.name} holds {topic!r} no longer")
                await self._write(rpc, copy.changes())
                if needed is not None:
                    await rpc.write(cut)

    async def _cut(self, topic: str, needed: dict[str, int]) -> TopicCut | None:
        """Return the version vector of the topic's rows once it covers `needed`, or `None` on a timeout."""
        host = self._host
        multicast = self.multicast
        # Bound the wait, because two members that have each paused a topic could wait for each other, and a multicast's
        # payload may be slow to arrive.
        await host.until(lambda: multicast.has_taken(needed) or multicast.may_be_stuck, CUT_S)
        self._flush_application()
        return multicast.cut(topic) if multicast.has_taken(needed) else None

    @staticmethod
    async def _write(rpc: Rpc, rows: Iterable[tuple[str, bytes | None]]) -> None:
        for chunk in chunks_of(rows):
            await rpc.write(chunk)
            await asyncio.sleep(0)

    # ------------------------------------------------------------------ ceasing to hold

    def held_alone(self) -> list[str]:
        """Return the topics that this member stores, and that no other member is known to store."""
        return sorted(topic for topic in self.multicast.held if not self.multicast.holders.heirs(topic))

    async def kept_without(self, name: ProcessId, topics: Collection[str]) -> tuple[str, ...]:
        """Return the `topics` that some member other than `name` is confirmed to store now.

        A connection proves nothing: the holder at its other end may have lost the split brain too, and be asking this
        very question.
        """
        multicast = self.multicast
        me = self._host.name

        def others(topic: str) -> list[ProcessId]:
            holders = (each for each in multicast.holders.of(topic) if each != name)
            return [each for each in holders if multicast.may_copy_from(topic, each) and self._mesh.is_connected(each)]

        elsewhere = [topic for topic in topics if me not in multicast.holders.of(topic)]
        asked = sorted({each for topic in elsewhere for each in others(topic)})
        answers = await asyncio.gather(*map(self._ask, asked))
        members = {answer.identity for answer in answers if answer is not None and answer.stage == "member"}
        return tuple(topic for topic in topics if topic not in elsewhere or not members.isdisjoint(others(topic)))

    async def missing_at(self, address: Address) -> str | None:
        """Return a held topic of which the member at `address` reaches no other holder. Raises `LinkError`.

        An evicted member cannot tell by itself: the other holders may have been evicted with it.
        """
        held = sorted(self.multicast.held)
        for first in range(0, len(held), ASKED_AT_ONCE):
            topics = tuple(held[first : first + ASKED_AT_ONCE])
            answer = await self._mesh.ask(address, Question(member_name(self._host.name), topics=topics))
            if isinstance(answer, LinkError):
                raise answer
            if missing := {*topics} - {*answer.kept}:
                return min(missing)
        return None

    async def drop(self, topic: str, check: Callable[[], None], *, force: bool) -> None:
        """Stop storing `topic`, after a handover to another member unless `force`. Wait until `Dropped` is consumed."""
        async with self._turns[topic]:
            await self._settled(topic, check)
            if topic in self.multicast.held:
                if not force:
                    await self._hand_over([topic], check)
                self._host.perform(HoldingStep("drop", topic))
                await self._settled(topic, check)

    async def prepare_leave(self, check: Callable[[], None], seconds: float) -> None:
        """Wait until other members have all data that only this member may have. Raises `LastHolderError`."""
        multicast = self.multicast
        if not multicast.is_on or not self._host.protocol.present():
            return
        topics = sorted(topic for topic in multicast.holders.roles if multicast.holders.role(topic) >= HOLDING)
        try:
            async with asyncio.timeout(seconds), contextlib.AsyncExitStack() as turns:
                for topic in topics:
                    await turns.enter_async_context(self._turns[topic])
                topics = [topic for topic in topics if multicast.holders.role(topic) >= HOLDING]
                await self._until(lambda: not multicast.unshared(), check, "recipients must consume its multicasts")
                await self._hand_over(topics, check)
        except TimeoutError:
            names = multicast.unshared() or sorted({name for each in topics for name in multicast.holders.heirs(each)})
            raise LastHolderError(
                f"{self._host.name} has data that {', '.join(names) or 'no other member'} has not received within "
                f"{seconds:g} s: leave again when that member is back, or with force=True to discard the data"
            ) from None

    async def _hand_over(self, topics: Collection[str], check: Callable[[], None]) -> None:
        """Wait until each topic's data is complete at another member that stores it. Raises `LastHolderError`."""
        holders = self.multicast.holders

        def is_done() -> bool:
            if alone := [topic for topic in topics if not holders.heirs(topic) + holders.heirs(topic, COMING)]:
                raise LastHolderError(
                    f"{self._host.name} is the last holder of {alone[0]!r}: have another member hold it first, or "
                    "pass force=True to discard its data"
                )
            return all(map(holders.is_handed_over, topics))

        # If no other member stores a topic, raise `LastHolderError` now, before anything has changed.
        is_done()
        try:
            for topic in topics:
                self._host.perform(HoldingStep("go", topic))
            await self._until(is_done, check, f"another holder of {', '.join(map(repr, topics))} must take over")
        except BaseException:
            for topic in topics:
                self._take_back(topic)
            raise
