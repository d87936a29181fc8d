"""This module declares the narrow view of TCB's host. A part with this view gets all else from its constructor."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId
    from causalcast.protocols.tcb.protocol import TCBProtocol
    from causalcast.runtime.hosts.settings import Settings
    from causalcast.runtime.hosts.storage import Storage
    from causalcast.runtime.hosts.tcb.liveness import TCBLiveness
    from causalcast.runtime.hosts.tcb.membership import TCBMembership
    from causalcast.runtime.journal.inputs import AnyInput
    from causalcast.runtime.links.dynamic_mesh import DynamicMesh


class MemberCore(Protocol):
    """A part reads the protocol, and changes it only by `perform`, so that the journal can replay the change."""

    @property
    def name(self) -> ProcessId:
        """The member's identity. A joiner may change it once."""

    @property
    def settings(self) -> Settings:
        """The arguments with which the member was opened."""

    @property
    def protocol(self) -> TCBProtocol:
        """The protocol's process. A join or a recovery replaces it, so a part does not keep it."""

    @property
    def mesh(self) -> DynamicMesh:
        """The links and the address book."""

    @property
    def membership(self) -> TCBMembership:
        """Where this member stands in its group."""

    @property
    def liveness(self) -> TCBLiveness:
        """Which peers are reachable."""

    @property
    def storage(self) -> Storage:
        """The journal."""

    def perform(self, entry: AnyInput) -> None:
        """Act on an input now, and record it so that a replay repeats it."""

    def log(self, level: int, text: str, error: BaseException | None = None) -> None:
        """Write one line that names the member and its group."""

    def log_news(self, text: str) -> None:
        """Write one line about another member."""

    def notify(self) -> None:
        """Wake everyone in `until`."""

    async def until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait until `condition()` is true, for at most `seconds`, and return whether it is."""
