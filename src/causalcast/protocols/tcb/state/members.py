"""The table of members of one process: who is present, who is sent broadcasts, and whose messages are accepted.

All parts of the process read it. The membership, with `joins` and `evictions`, changes it, and `repair` marks the
members that must fetch. `MemberTable` states its invariants.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.model import NotAMemberError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from causalcast.model import ProcessId

PRESENT, LEFT, EVICTED = range(3)
"""The status of another member. The numbers are stored and sent."""

JOINING: Final = "joining"
"""This process has asked to join, and waits for its contact's state."""
INSTALLED: Final = "installed"
"""This process has its contact's state and takes part, but its application gets no events yet."""
MEMBER: Final = "member"
"""The application may broadcast."""
LEAVING: Final = "leaving"
"""This process has made its last dot, and waits for farewells."""
OUT: Final = "out"
"""This process has left, or was evicted or refused."""


class Other(msgspec.Struct, eq=False):
    """What this process knows of another member. Snapshots contain the names of these fields."""

    status: int = PRESENT
    by: str = ""
    """The contact through which the member joined; empty for a founder, and for the own contact."""
    open: bool = False
    """Whether the member is sent broadcasts: it knows this process, and is neither being evicted nor `left_taken`."""
    left_taken: bool = False
    """Whether this process has taken the member's leave."""
    forgetting: bool = False
    """Whether a `ForgetDot` that names the member is delivered."""
    absent: tuple[str, ...] | None = None
    """The `LeaveDot.absent` of a member whose leave this process has delivered. A joiner is not told it."""


class OpenEviction(msgspec.Struct, eq=False):
    """An eviction that has begun at this process and is not decided."""

    reporters: set[str]
    """The members whose `EvictDot` is delivered."""
    excused: set[str]
    """The members that need not report: each joined through a member that had reported already, or was excused."""

    def awaits_none_of(self, names: set[str]) -> bool:
        """Whether each of `names` has reported or is excused. This costs O(1) while too few have."""
        if not self.excused:
            return names <= self.reporters
        return len(self.reporters) + len(self.excused) >= len(names) and names - self.reporters <= self.excused


class MemberTable:
    """Who is in the group, as one process sees it.

    Invariants: `gone` has exactly the `others` whose status is not `PRESENT`. `neighbours` has the `others` that are
    open and not `parked`, so whoever changes either calls `route`.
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
        """`founders` are the other members with which the group starts."""
        self.name = name
        self.state = MEMBER
        self.others = {founder: Other(open=True) for founder in founders}
        """The other members, and the former ones that are not forgotten yet."""
        self.gone: set[ProcessId] = set()
        """Those of the `others` that have left or are evicted."""
        self.evicting: dict[ProcessId, OpenEviction] = {}
        """The undecided evictions; `evictions` writes them. A name may be here before its join is delivered."""
        self.final_counts: dict[ProcessId, int] = {}
        """By evicted member, how many of its messages the group has delivered. Its later messages are lost."""
        self.joiners: dict[ProcessId, str] = {}
        """The processes that wait to be admitted, each with its address if another member passed the request on."""
        self.parked: set[ProcessId] = set()
        """The members that get no broadcasts until they have fetched what they lack; `repair` writes them."""
        self.is_steady = True
        """If set, only messages give this process work: it is a `MEMBER`, and `gone`, `evicting` and `joiners` are
        empty. The quick paths of a delivery rely on this. Code that ends one of the conditions clears the flag, and
        only `DotMembership.advance` sets it.
        """
        self.route()

    def route(self) -> None:
        """Compute `neighbours` anew. Each call makes a new tuple, by which a host notices the change."""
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
        """Whether this process may broadcast, and sends phantoms while it does not."""
        return self.state == MEMBER

    @property
    def is_leaving(self) -> bool:
        """Whether this process has made its last dot, and waits for farewells."""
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
        """Whether messages from `sender` itself count: it is known, and neither evicted nor being evicted."""
        return sender in self.others and self.others[sender].status != EVICTED and sender not in self.evicting

    def listens_to(self, name: ProcessId) -> bool:
        """Whether `name` is present, and not being evicted."""
        return name in self.others and name not in self.gone and name not in self.evicting

    def listened(self) -> list[ProcessId]:
        """The members that this process `listens_to`."""
        return list(filter(self.listens_to, self.others) if self.gone or self.evicting else self.others)

    def is_stranger(self, name: ProcessId) -> bool:
        """Whether `name` may be a member whose join is not delivered here."""
        return name not in self.others and name not in self.evicting and name not in self.final_counts

    def is_evicted(self, name: ProcessId) -> bool:
        """Whether the eviction of `name` is decided, and `name` is not forgotten yet."""
        other = self.others.get(name)
        return other is not None and other.status == EVICTED

    def has_left(self, name: ProcessId) -> bool:
        """Whether the leave of `name` is delivered, and `name` is not forgotten yet."""
        other = self.others.get(name)
        return other is not None and other.status == LEFT

    def evicted(self) -> set[ProcessId]:
        """The evicted members whose messages are not known to be stable."""
        return {name for name, other in self.others.items() if other.status == EVICTED and not other.forgetting}

    def left_and_taken(self) -> list[ProcessId]:
        """The members whose leave this process has taken. They get no more broadcasts, but may still be running."""
        return [name for name, other in self.others.items() if other.left_taken]
