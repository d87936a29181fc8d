"""This module has the stored record of how far one incarnation of a member of `tcb-dynamic` has come.

Both structs are stored by the position of their fields, so a new field goes last.
"""

from __future__ import annotations

from typing import Final

import msgspec

from causalcast.model import Gap, Lost

WAS_EVICTED: Final = "was evicted from its group"
HAS_LEFT: Final = "has left its group"


class RejoinState(msgspec.Struct, frozen=True, array_like=True):
    """What an evicted member, or one that has left, keeps for its next join."""

    contacts: tuple[tuple[str, int], ...] = ()
    """The addresses of the other members of its group."""
    unconfirmed: tuple[Lost, ...] = ()
    """The unstable messages that the group may lack, see `lost`.

    Here `certain` means that no other message has the same dot and run.
    """
    runs: tuple[int, ...] = ()
    """For each message in `unconfirmed`, the run in which its origin sent it."""
    identity: str = ""
    """The identity that has ended."""
    donor: tuple[str, int] | None = None
    """The address of the member whose state is to be copied."""
    given_up: tuple[Gap, ...] = ()
    """The stable messages that the donor lacks, and that an operator has discarded."""


class Lifecycle(msgspec.Struct, array_like=True):
    """The stages of one incarnation: one identity in one group, however often its process starts.

    Only its methods change the fields. `busy` is no stage, and is set only in the copy that a snapshot stores.
    """

    begun: bool = False
    """Whether the member has bootstrapped its group, or has asked to be let in."""
    entered: bool = False
    """Whether the application knows that it is a member."""
    ended_as: str = ""
    """`WAS_EVICTED` or `HAS_LEFT`, once the incarnation has ended. It is empty before."""
    busy: bool = False
    """Whether the protocol was delaying joiners at the snapshot."""
    takes_state: bool = False
    """Whether the member has joined with its contact's state."""
    unused: bytes | None = None
    """Journals of 0.1.0 have a joiner's state here."""
    identity: str = ""
    """The member's identity. It is empty before it is chosen, and in journals of 0.1.0, where it is the name."""
    group_id: str = ""
    applies: bool = False
    """Whether the journal keeps the application's state."""
    outdated: bool = False
    """Whether the incarnation ended because it had lost state, so that it may have used a dot twice."""
    rejoin_state: RejoinState = RejoinState()
    """What the incarnation before this one has left, as far as that is not dealt with yet."""
    donor: str = ""
    """This field and the next two are those of the `Ousted` input that ended the incarnation."""
    donor_address: tuple[str, int] | None = None
    forced: bool = False
    given_up: tuple[Gap, ...] = ()
    """The last `RejoinState.given_up`, which the status goes on showing."""

    @property
    def is_half_joined(self) -> bool:
        """Whether the member has asked to be let in, and its application does not know that it is a member."""
        return self.begun and not self.entered

    def assume(self, identity: str, group_id: str = "", *, applies: bool = False) -> None:
        """Take an identity in a group."""
        self.identity = identity
        self.group_id = group_id
        self.applies = applies

    def begin(self, *, takes_state: bool = False) -> None:
        """Note that the member bootstraps its group, or asks to be let in."""
        self.begun = True
        self.takes_state = takes_state

    def enter(self) -> None:
        """Note that the application knows that it is a member."""
        self.entered = True

    def inherit(self, rejoin_state: RejoinState) -> None:
        """Replace what is left of the incarnation before this one."""
        self.rejoin_state = rejoin_state
        self.given_up = rejoin_state.given_up or self.given_up

    def give_way(self, donor: str, address: tuple[str, int] | None, *, outdated: bool, forced: bool) -> None:
        """Note why the incarnation is about to end, and whose state the next one is to copy."""
        self.donor = donor
        self.donor_address = address
        self.outdated = outdated
        self.forced = forced

    def end(self, how: str) -> None:
        """End the incarnation as one that `WAS_EVICTED` or `HAS_LEFT`."""
        self.ended_as = how

    def close_for_good(self) -> None:
        """End the incarnation as one that has left, unless it has ended already."""
        self.ended_as = self.ended_as or HAS_LEFT

    def revive(self) -> None:
        """Undo the end of an evicted member that goes on alone. This is the only step back."""
        self.ended_as = ""
        self.give_way("", None, outdated=False, forced=False)
