"""The interfaces of the parts that only some hosts have. Today only TCB's host has them.

On any other host the attribute of `BaseHost` is `None`, and `Group` raises `UnsupportedByStackError`.
"""

from collections.abc import Awaitable, Callable, Collection
from contextlib import AbstractContextManager
from typing import Protocol

from causalcast.model import ProcessId, Tag


class Calls(Protocol):
    """Requests and replies between two members."""

    async def call(self, member: ProcessId, request: bytes, *, early: bool, bulk: bool, patient: bool) -> bytes:
        """Send `request` to one member, and return its reply. See `Group.call`."""

    def answer_with(self, handler: Callable[[ProcessId, bytes], Awaitable[bytes]] | None) -> None:
        """Have `handler` reply to the calls of other members."""


class Acknowledgements(Protocol):
    """Tracks which members have acknowledged that they consumed a message."""

    def count_receivers(self, tag: Tag) -> int:
        """Return how many members are known to have consumed the message of `tag`, see `Group.holders`."""

    def disks(self, tag: Tag | None) -> frozenset[str]:
        """Return the names of the members with a journal that have consumed the message of `tag`, see `Group.disks`."""

    def watch(self, tag: Tag) -> None:
        """Note that the application polls who has the message of `tag`, and so may need prompt acknowledgements."""

    def request(self, tag: Tag, *, more_follow: bool) -> None:
        """Ask the other members to acknowledge the message of `tag` at once, see `AckRequests.ask`."""

    def change(self, tag: Tag) -> Awaitable[None]:
        """Wait until more members may have acknowledged the message of `tag`, or the host wakes all waiting tasks."""


class Backlog(Protocol):
    """The bound on the messages that are kept for unreachable members."""

    def limit_backlog(self, size: int) -> None:
        """Limit the backlog of messages for unreachable members to `size` bytes from now on."""

    def declare_backlog_full(self, *, full: bool) -> None:
        """Act as if the backlog for unreachable members were at its limit, or with `full` false stop doing so."""


class Resyncing(Protocol):
    """An operator's resolution of a split brain."""

    async def resync(self, name: str) -> None:
        """Discard this member's state in favour of that of the member `name`, see `Group.resync`."""


class Multicast(Protocol):
    """Sends and receives multicasts, which are messages whose payload only some members get."""

    @property
    def is_on(self) -> bool:
        """Whether the group is known to have begun to multicast."""

    @property
    def awaits_unsealing(self) -> bool:
        """Whether events wait for a call of `unseal`."""

    def send(self, payload: bytes, topic: str, to: tuple[ProcessId, ...], sealed: bytes = b"") -> Tag:
        """Multicast `payload` to the members `to`, or else to those that store `topic`. Raises as `broadcast` does."""

    def unseal(self) -> None:
        """Have the application decrypt the sealed payloads that queued events are waiting for."""


class HeldTopics(Protocol):
    """Manages the topics that this member *holds*: it receives their multicasts, and stores their state.

    A method's `check` argument raises once the member has stopped.
    """

    @property
    def held(self) -> Collection[str]:
        """The topics whose state this member stores, as of the events consumed so far."""

    def holdings(self) -> dict[str, tuple[ProcessId, ...]]:
        """Return, for each topic that is or was stored anywhere, the members that store its state (its holders)."""

    def is_mine(self, topic: str, to: Collection[ProcessId]) -> bool:
        """Return whether this member would itself receive a multicast to `topic` or `to` that it sent now."""

    async def begin(self, check: Callable[[], None]) -> None:
        """Let the group multicast from now on, see `Group.begin_multicast`."""

    async def wait_for_holders(self, topic: str) -> None:
        """Wait until some member is known to store the state of `topic`."""

    async def hold(self, topic: str, check: Callable[[], None], *, anew: bool) -> None:
        """Start storing the state of `topic` and receiving its multicasts, see `Group.hold`."""

    async def drop(self, topic: str, check: Callable[[], None], *, force: bool) -> None:
        """Stop storing the state of `topic` and receiving its multicasts, see `Group.drop`."""

    async def prepare_leave(self, check: Callable[[], None], seconds: float) -> None:
        """Wait until other members have all the topics' data that only this member may have."""

    def prepare(self) -> AbstractContextManager[None]:
        """Return a context manager that delays `Lost` events, while the application acquires the topics it stores."""
