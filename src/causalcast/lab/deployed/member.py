"""A real member of a run: a group of `causalcast.open`, which the simulator's workload takes for its host."""

import asyncio
import contextlib
import inspect
import random
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final, cast

from causalcast import Group
from causalcast.lab.deployed.log import CallLog, logging_stack
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import SEED_NODES
from causalcast.model import EvictedError, MembershipChanged, NoRoomError, NotAMemberError, ProcessId, Roster, Tag
from causalcast.protocols import stack
from causalcast.protocols.locamu.process import TreeStack
from causalcast.simulation import Workload
from causalcast.trace import TraceEvent

MOST_WAITING: Final = 1_000_000
"""The most calls of one application that wait for backpressure to end."""
RETRY_S: Final = 0.05
"""The pause before a waiting call is tried again, if the group cannot say when it will have room."""


class RealMember:
    """Runs the application of `name` on a group, in the running event loop, by the clock of `log`.

    A call that the group cannot take now waits, with all later ones, as under `await group.broadcast`. A member that
    is evicted stops, and does not join again.
    """

    group: Group

    def __init__(self, name: ProcessId, spec: RunSpec, roster: Roster, seed: int, log: CallLog) -> None:
        """`spec` is that of this seed, see `RunSpec.of_seed`."""
        self.name = name
        self.roster = roster
        self.leaving = False
        self.failure: BaseException | None = None
        """What has stopped the member against the plan."""
        self.lateness: Callable[[int, int], None] = lambda _, __: None
        """Is told when each timer of the application was due, and when it came."""
        self._seed = seed
        self._stack = stack(spec.stack)
        self._log = log
        self._application: Any = cast("Workload", spec.workload).application(name, roster, seed)
        self._payloads = random.Random(f"{seed}=payloads/{name}")
        self._zero_ns = 0
        self._active_ns = 0
        self._has_begun = False
        self._planned = 0
        self._waiting: deque[Callable[[], object]] = deque()
        self._tasks: list[asyncio.Task[None]] = []

    def options(self, addresses: Mapping[ProcessId, str]) -> dict[str, Any]:
        """Return the options of `causalcast.open` for this member. Its contact comes before it in the roster."""
        chosen = self._stack
        options: dict[str, Any] = {"stack": logging_stack(chosen, self._log), "trace": self._log}
        position = self.roster.slot(self.name)
        if not chosen.dynamic:
            return options | {"peers": {name: address for name, address in addresses.items() if name != self.name}}
        if isinstance(chosen, TreeStack):
            contact = (position - 1) // inspect.signature(chosen.membership).parameters["children"].default
        else:
            contact = random.Random(f"{self._seed}=contact/{self.name}").randrange(min(position, SEED_NODES) or 1)
        through = [addresses[self.roster.names[contact]]] if position else []
        return options | {"join": through, "advertise": addresses[self.name]}

    def attach(self, group: Group) -> None:
        """Take the events of a group that has been entered with `options`."""
        self.group = group
        self._tasks = [asyncio.create_task(self._take())]

    @property
    def is_connected(self) -> bool:
        """Whether all links of this member are up."""
        return all(link.connected for link in self.group.links())

    def begin_at(self, zero_ns: int) -> None:
        """Start the application at this moment of the clock, which is time 0 of the run."""

        def begin() -> None:
            self._has_begun = True
            self._application.start(self)

        self._zero_ns = zero_ns
        self._active_ns = zero_ns
        self.call_after(-self.now_ns(), begin)

    @property
    def active_ns(self) -> int:
        """When by the clock its application last did or took something; now, if it has plans."""
        return self._log.clock() if self._planned and not self.leaving else self._active_ns

    def note_crash(self) -> None:
        """End the log with a crash, and stop the application."""
        self._log.write(TraceEvent(self.name, self._log.rows + 1, "crash"))
        self.stop()

    def stop(self) -> None:
        """Log nothing more, and stop the application."""
        self._log.is_open = False
        self.leaving = True

    async def _take(self) -> None:
        with self._noting_failure():
            async for event in self.group:
                self._log.taken(self.name, event)
                if self._has_begun and not self.leaving:
                    if not isinstance(event, MembershipChanged):
                        self._active_ns = self._log.clock()
                    self._application.receive(self, event)

    @contextlib.contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            yield
        except EvictedError:
            self.leaving = True
        except Exception as error:  # the run reports it
            self.failure = self.failure or (None if self.leaving else error)

    def _in_turn(self, call: Callable[[], Tag | None]) -> Tag | None:
        """Make a call to the group now, or else when the earlier ones are made and the group takes it."""
        if self.leaving:
            return None
        if not self._waiting:
            with contextlib.suppress(NoRoomError, NotAMemberError):
                return call()
            self._tasks[1:] = [asyncio.create_task(self._work_off())]
        if len(self._waiting) >= MOST_WAITING:
            raise OverflowError(f"{MOST_WAITING:,} messages of {self.name} are blocked by backpressure: send fewer")
        self._waiting.append(call)
        return None

    async def _work_off(self) -> None:
        with self._noting_failure():
            while self._waiting and not self.leaving:
                try:
                    await self.group.wait_for_room()
                    self._waiting[0]()
                except NoRoomError, NotAMemberError:
                    await asyncio.sleep(RETRY_S)
                else:
                    self._waiting.popleft()
                    self._active_ns = self._log.clock()

    def _send(self, payload: bytes, topic: str, asked_ns: int, row: tuple[int, int] | None = None) -> Tag:
        log = self._log
        # Another process may deliver the message before this one gets a core again. So the time is taken first.
        log.held_ns = log.clock()
        log.waited_ns = log.held_ns - asked_ns
        try:
            tag = self.group.send(payload, topic)
            log.broadcast(self.name, tag)
            log.published(self.name, tag, topic)
            if row is not None:
                log.row_sent(self.name, tag, topic, *row)
        finally:
            log.held_ns = None
            log.waited_ns = 0
        return tag

    # what the application may do

    def now_ns(self) -> int:
        """Return the time of the run."""
        return self._log.clock() - self._zero_ns

    def filler(self, size: int) -> bytes:
        """Return a payload for a workload that has nothing to say. Links would compress zeros to nothing."""
        return self._payloads.randbytes(size)

    def broadcast(self, payload: bytes, topic: str = "") -> Tag | None:
        """Broadcast now and return the tag, or return `None` if the message has to wait."""
        return self._in_turn(partial(self._send, payload, topic, self._log.clock()))

    def send_row(self, payload: bytes, topic: str, row: int, due_ns: int) -> None:
        """Broadcast a row of a recorded workload. It counts as sent only once the group has taken it."""
        self._in_turn(partial(self._send, payload, topic, self._log.clock(), (row, due_ns)))

    def subscribe(self, topic: str) -> None:
        """Ask for a topic."""
        self._in_turn(partial(self.group.subscribe, topic))

    def unsubscribe(self, topic: str) -> None:
        """Ask for no more of a topic."""
        self._in_turn(partial(self.group.unsubscribe, topic))

    def call_after(self, delay_ns: int, call: Callable[[], None]) -> None:
        """Run `call` after `delay_ns`."""
        due_ns = self.now_ns() + delay_ns

        def due() -> None:
            self._planned -= 1
            if not self.leaving:
                self._active_ns = self._log.clock()
                self.lateness(due_ns, self.now_ns())
                with self._noting_failure():
                    call()

        self._planned += 1
        asyncio.get_running_loop().call_later(delay_ns / 1e9, due)
