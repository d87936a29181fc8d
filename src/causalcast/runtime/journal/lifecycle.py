"""The stored life cycle of one incarnation of a member of `tcb-dynamic`: joining, membership, and leave or eviction.

Both structs are stored by the position of their fields, so a new field goes last.
"""

from typing import Final

import msgspec

from causalcast.model import Gap, Lost

WAS_EVICTED: Final = "was evicted from its group"
HAS_LEFT: Final = "has left its group"


class RejoinState(msgspec.Struct, frozen=True, array_like=True):
    """The data that a member keeps for its next join, after it was evicted or has left its group."""

    contacts: tuple[tuple[str, int], ...] = ()
    """The addresses of the other members of the group that the member is to rejoin."""
    unconfirmed: tuple[Lost, ...] = ()
    """The messages that may be lost, since not all members had acknowledged them when this member was evicted or left.

    See `lost`. In each `Lost` event, `certain` means that the message id (dot) and the run (start of the sender's
    process) together identify only one message.
    """
    runs: tuple[int, ...] = ()
    """For each possibly lost message in `unconfirmed`, the number that identifies the start of its sender's process."""
    identity: str = ""
    """The identity that the member had before it was evicted or left."""
    donor: tuple[str, int] | None = None
    """The address of the member whose state is to be copied."""
    given_up: tuple[Gap, ...] = ()
    """The messages that every member had acknowledged, but that are missing from the state that a resync copies.

    An operator has chosen to discard these messages.
    """


class Lifecycle(msgspec.Struct, array_like=True):
    """The stages of one incarnation: one identity in one group, however often its process starts.

    Only its methods change the fields, except for `busy`, which is set only in the copy that a snapshot stores.
    """

    begun: bool = False
    """Whether the member has bootstrapped its group, or has asked to join."""
    entered: bool = False
    """Whether the application has been told that it is a member of the group."""
    ended_as: str = ""
    """`WAS_EVICTED` or `HAS_LEFT`, once the incarnation has ended. It is empty before."""
    busy: bool = False
    """Whether the protocol was delaying the admission of joining processes when the snapshot was taken."""
    takes_state: bool = False
    """Whether the member joined with a state transfer from the member that admitted it."""
    unused: bytes | None = None
    """No longer used. Journals of release 0.1.0 stored a joiner's state in this field."""
    identity: str = ""
    """The member's identity. It is empty before it is chosen, and in journals of 0.1.0, where it is the name."""
    group_id: str = ""
    applies: bool = False
    """Whether the journal keeps the application's state."""
    outdated: bool = False
    """Whether the member's incarnation ended because it had lost state, and so may have used a message id twice."""
    rejoin_state: RejoinState = RejoinState()
    """The unresolved data that the member's previous incarnation left for rejoining, such as possibly lost messages."""
    donor: str = ""
    """The peer whose state this member's next incarnation must copy (resync from).

    This field and the next two come from the journal record `RemovalNoticed`, which ended the current incarnation.
    """
    donor_address: tuple[str, int] | None = None
    forced: bool = False
    given_up: tuple[Gap, ...] = ()
    """The messages that an operator discarded in the last resync, kept so that the member's status still shows them."""

    @property
    def is_half_joined(self) -> bool:
        """Whether the member has asked to join, but its application has not yet been told that it is a member."""
        return self.begun and not self.entered

    def assume(self, identity: str, group_id: str = "", *, applies: bool = False) -> None:
        """Set the member's identity and the id of its group."""
        self.identity = identity
        self.group_id = group_id
        self.applies = applies

    def begin(self, *, takes_state: bool = False) -> None:
        """Note that the member bootstraps its group, or asks to join."""
        self.begun = True
        self.takes_state = takes_state

    def enter(self) -> None:
        """Note that the application has been told that it is a member of the group."""
        self.entered = True

    def inherit(self, rejoin_state: RejoinState) -> None:
        """Store the previous incarnation's data for rejoining: peer addresses and possibly lost messages."""
        self.rejoin_state = rejoin_state
        self.given_up = rejoin_state.given_up or self.given_up

    def note_resync(self, donor: str, address: tuple[str, int] | None, *, outdated: bool, forced: bool) -> None:
        """Note why this incarnation is about to end, and from which member the next incarnation must resync."""
        self.donor = donor
        self.donor_address = address
        self.outdated = outdated
        self.forced = forced

    def end(self, how: str) -> None:
        """Mark the incarnation as ended. `how` is `WAS_EVICTED` or `HAS_LEFT`."""
        self.ended_as = how

    def mark_as_left(self) -> None:
        """Mark the incarnation as having left its group, unless it has ended already."""
        self.ended_as = self.ended_as or HAS_LEFT

    def revive(self) -> None:
        """Undo the eviction of a member that resumes as a group of one. No other transition goes backwards."""
        self.ended_as = ""
        self.note_resync("", None, outdated=False, forced=False)
