"""This module declares a narrow interface to TCB's host. Its users get all other dependencies as arguments."""

from collections.abc import Callable
from typing import Protocol

from causalcast.model import ProcessId
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.runtime.hosts.settings import Settings
from causalcast.runtime.hosts.storage import Storage
from causalcast.runtime.hosts.tcb.liveness import TCBLiveness
from causalcast.runtime.hosts.tcb.membership import TCBMembership
from causalcast.runtime.journal.inputs import AnyInput
from causalcast.runtime.links.dynamic_mesh import DynamicMesh


class MemberCore(Protocol):
    """The view of a TCB host for its components, which change the protocol only by the journalled `perform`."""

    @property
    def name(self) -> ProcessId:
        """The member's identity. A joiner may change it once."""

    @property
    def settings(self) -> Settings:
        """The arguments with which the member was opened."""

    @property
    def protocol(self) -> TCBProtocol:
        """The TCB state machine. A join or a recovery replaces the object, so do not keep a reference to it."""

    @property
    def mesh(self) -> DynamicMesh:
        """The member's links to its peers, and the peers' addresses."""

    @property
    def membership(self) -> TCBMembership:
        """This member's membership role: its identity, and whether it is joining, a member, leaving or evicted."""

    @property
    def liveness(self) -> TCBLiveness:
        """Which peers are reachable."""

    @property
    def storage(self) -> Storage:
        """The member's storage, which writes its journal if it has one."""

    def perform(self, entry: AnyInput) -> None:
        """Apply an input now, and record it in the journal so that a replay repeats it."""

    def log(self, level: int, text: str, error: BaseException | None = None) -> None:
        """Write one line that names the member and its group."""

    def log_news(self, text: str) -> None:
        """Log one line about a change of another member's status."""

    def notify(self) -> None:
        """Wake all tasks that wait in `until`, so that they check their conditions again."""

    async def until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait until `condition()` is true, for at most `seconds`, and return whether it is."""
