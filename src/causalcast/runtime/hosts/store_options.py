"""`StoreOptions` holds the hooks that only the store needs of a TCB member.

They are not arguments of `causalcast.open`.

The store passes them to `opening.open_member` as `store`, and the parts of TCB's host read them from `Settings.store`.
All of them need a member with `apply`, except `preparing` and `bootstraps`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from causalcast.model import Lost
from causalcast.runtime.hosts.state import State


@dataclass(frozen=True, kw_only=True, slots=True)
class StoreOptions:
    """The hooks by which the key-value store customises a TCB member. The defaults change nothing."""

    preparing: Callable[[], bool] | None = None
    """While this returns true, joiners must wait, so that this member can fill its state before they copy it."""
    bootstraps: bool = False
    """Whether to bootstrap a group without waiting for the other addresses of `join`, unless the journal has a group.

    Entering raises `JoinError` if a member is running at one of these addresses already.
    """
    set_aside: Callable[[str, State, Sequence[Lost]], object] | None = None
    """Called on entering, before a former member with a journal replaces its state by the group's state.

    It gets the former identity, the former state, and the member's messages that the group may lack, and can save rows
    that `State.withhold` keeps from joiners. If it raises, entering raises too, and the journal is kept.
    """
    unseal: Callable[[bytes], bytes | None] | None = None
    """Decrypts the payload of a multicast that was sent `sealed`, see `Group.send`.

    If it returns `None`, the payload is fetched from the sender or from another recipient.
    """
    bulk_from: str | None = None
    """The stored rows whose keys sort from this key on do not enter `Group.state`, which saves time and memory.

    `load` and `set_aside` get them from `State.take_bulk`.
    """
    decided_row: str | None = None
    """The key of a row of `Group.state` with a MessagePack map from member identities to message counters.

    The key-value store records there the writes that a quorum has acknowledged. An evicted member treats the messages
    up to those counters as stable. So it does not discard them, and it and the evicting member report a conflict.
    """
