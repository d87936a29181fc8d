"""This module declares what every part of the dynamic host may use. A part gets anything else from its constructor."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from causalcast.model import MembershipChanged, ProcessId
    from causalcast.protocols.tcb.protocol import TCBProtocol
    from causalcast.runtime.hosts.settings import Settings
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
    def unwritable(self) -> str:
        """What the journal waits for while it cannot be written. Otherwise empty."""

    @property
    def mesh(self) -> DynamicMesh:
        """The links and the address book."""

    @property
    def is_member(self) -> bool:
        """Whether the stage is `MemberStage.MEMBER`."""

    @property
    def has_stored_writes(self) -> bool:
        """Whether the journal or the state has a write of this member's own."""

    @property
    def needs_no_majority(self) -> bool:
        """Whether this member is a bus, and no other member has a journal or a state."""

    def perform(self, entry: AnyInput) -> None:
        """Act on an input now, and record it so that a replay repeats it."""

    def announce_suspicions(self, unstarted: Collection[ProcessId] = ()) -> MembershipChanged | None:
        """Tell the application who has become silent or is back, and return that event."""

    def log(self, level: int, text: str, error: BaseException | None = None) -> None:
        """Write one line that names the member and its group."""

    def log_news(self, text: str) -> None:
        """Write one line about another member."""

    def notify(self) -> None:
        """Wake everyone in `until`."""

    async def until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait until `condition()` is true, for at most `seconds`, and return whether it is."""
