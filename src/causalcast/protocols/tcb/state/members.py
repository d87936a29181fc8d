"""The table of members of one process: who is present, who is sent broadcasts, and whose messages are accepted.

All parts of the process read it. The membership, with `joins` and `evictions`, changes it, and `repair` marks the
members that must fetch. `MemberTable` states its invariants.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from causalcast.model import NotAMemberError, ProcessId

PRESENT, LEFT, EVICTED = range(3)
"""Whether another member is present, has left, or was evicted. These numbers appear in snapshots and on the wire."""

JOINING: Final = "joining"
"""This process has asked a member to admit it, and waits for that member's state."""
INSTALLED: Final = "installed"
"""This joiner has installed the transferred state and runs the protocol, but its application gets no events yet."""
MEMBER: Final = "member"
"""The state of a full member, whose application may broadcast."""
LEAVING: Final = "leaving"
"""This process has broadcast its leave, and waits for the other members to acknowledge it."""
OUT: Final = "out"
"""This process has left, or was evicted or refused."""


class PeerRecord(msgspec.Struct, eq=False):
    """What this process knows of another member. Snapshots contain the names of these fields."""

    status: int = PRESENT
    by: str = ""
    """The member that admitted this peer; empty for an initial member, and for the peer that admitted this process."""
    open: bool = False
    """Whether this peer gets broadcasts: it knows this process, has not left, and is not being evicted.

    A leave counts once this process has consumed it (`left_taken`).
    """
    left_taken: bool = False
    """Whether this process has consumed the member's leave, so that its next dot causally follows the leave."""
    forgetting: bool = False
    """Whether a proposal to drop all state of this former member (`ForgetDot`) has been delivered."""
    absent: tuple[str, ...] | None = None
    """The members that this peer could not reach when it left (`LeaveDot.absent`)."""


class OpenEviction(msgspec.Struct, eq=False):
    """An eviction that has begun at this process and is not decided."""

    reporters: set[str]
    """The members whose report on this eviction (`EvictDot`) has been delivered."""
    excused: set[str]
    """The joiners that need not report on this eviction, because their admitting member had reported or was exempt."""

    def awaits_none_of(self, names: set[str]) -> bool:
        """Whether each of `names` has sent its eviction report or is exempt. This costs O(1) while too few have."""
        if not self.excused:
            return names <= self.reporters
        return len(self.reporters) + len(self.excused) >= len(names) and names - self.reporters <= self.excused


class MemberTable:
    """Who is in the group, as one process sees it.

    Invariants: `gone` has exactly the `others` whose status is not `PRESENT`. `neighbours` has the `others` that are
    open and not `parked`, so any code that changes either calls `route`.
    """

    __slots__ = (
        "evicting",
        "final_counts",
        "gone",
        "is_steady",
        "joiners",
        "name",
        "neighbours",
        "others",
        "parked",
        "state",
    )

    def __init__(self, name: ProcessId, founders: Iterable[ProcessId]) -> None:
        """Create the table of the process `name`. `founders` are the other initial members of the group."""
        self.name = name
        self.state = MEMBER
        self.others = {founder: PeerRecord(open=True) for founder in founders}
        """The other members, including former members whose state has not been dropped yet."""
        self.gone: set[ProcessId] = set()
        """The members that have left or were evicted, and still have an entry in `others`."""
        self.evicting: dict[ProcessId, OpenEviction] = {}
        """The evictions under way, by the member being evicted. The module `evictions` maintains this table.

        A member may be here before its join is delivered.
        """
        self.final_counts: dict[ProcessId, int] = {}
        """How many messages the group has delivered from each evicted member. That member's later messages are lost."""
        self.joiners: dict[ProcessId, str] = {}
        """The processes that wait to be admitted, each with its address if a member forwarded its join request."""
        self.parked: set[ProcessId] = set()
        """The lagging members that get no broadcasts until they have fetched their missing dots; see `repair`."""
        self.is_steady = True
        """If set, no membership work is pending: this process is a full member, and nobody is joining or departing.

        That is, `gone`, `evicting` and `joiners` are empty, which the fast paths of delivery rely on. Code that ends
        one of these conditions clears the flag, and only `DotMembership.advance` sets it.
        """
        self.route()

    def route(self) -> None:
        """Recompute the recipients of broadcasts. Each call makes a new tuple, by which a host notices the change."""
        reached = {name for name, other in self.others.items() if other.open}
        self.neighbours: Sequence[ProcessId] = tuple(sorted(reached - self.parked))

    def open(self, name: ProcessId) -> None:
        """Send broadcasts to the member `name` from now on."""
        self.others[name].open = True
        self.route()

    def close(self, name: ProcessId) -> None:
        """Send no more broadcasts to the member `name`."""
        self.others[name].open = False
        self.route()

    def depart(self, name: ProcessId, status: int) -> None:
        """Record that the member `name` has gone; `status` is `LEFT` or `EVICTED`."""
        self.others[name].status = status
        self.gone.add(name)
        self.is_steady = False

    # ------------------------------------------------------------------ this process

    @property
    def is_member(self) -> bool:
        """Whether this process is a full member, which may broadcast, and acknowledges messages while it is idle."""
        return self.state == MEMBER

    @property
    def is_leaving(self) -> bool:
        """Whether this process has broadcast its leave, and waits for the other members to acknowledge it."""
        return self.state == LEAVING

    @property
    def is_out(self) -> bool:
        """Whether this process is no member any more."""
        return self.state == OUT

    def check_member(self) -> None:
        """Raise `NotAMemberError` unless the application may broadcast."""
        if self.state != MEMBER:
            raise NotAMemberError(f"{self.name!r} is {self.state}: it can broadcast while it is a member")

    # ------------------------------------------------------------------ the others

    def present(self) -> list[ProcessId]:
        """The other members that have neither left nor been evicted. Members under eviction are included."""
        return [name for name in self.others if name not in self.gone] if self.gone else list(self.others)

    def accepts(self, sender: ProcessId) -> bool:
        """Whether messages from `sender` are accepted: it is known, and neither evicted nor being evicted."""
        return sender in self.others and self.others[sender].status != EVICTED and sender not in self.evicting

    def listens_to(self, name: ProcessId) -> bool:
        """Whether `name` is a current member that is not being evicted."""
        return name in self.others and name not in self.gone and name not in self.evicting

    def active_members(self) -> list[ProcessId]:
        """Return the other current members that are not being evicted."""
        return list(filter(self.listens_to, self.others) if self.gone or self.evicting else self.others)

    def may_be_unknown_joiner(self, name: ProcessId) -> bool:
        """Whether `name` is unknown, and so may be a member whose join this process has not delivered yet."""
        return name not in self.others and name not in self.evicting and name not in self.final_counts

    def is_evicted(self, name: ProcessId) -> bool:
        """Whether the eviction of `name` is complete, and its state has not been dropped yet."""
        other = self.others.get(name)
        return other is not None and other.status == EVICTED

    def has_left(self, name: ProcessId) -> bool:
        """Whether the leave of `name` is delivered, and its state has not been dropped yet."""
        other = self.others.get(name)
        return other is not None and other.status == LEFT

    def evicted(self) -> set[ProcessId]:
        """The evicted members whose messages are not known to be stable."""
        return {name for name, other in self.others.items() if other.status == EVICTED and not other.forgetting}

    def left_and_taken(self) -> list[ProcessId]:
        """Return the members whose leave this process has consumed. They get no broadcasts, but may still run."""
        return [name for name, other in self.others.items() if other.left_taken]
