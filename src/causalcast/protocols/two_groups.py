"""The rule for two groups of TCB with one name that meet. They are never merged, but one may give way to the other.

A second group arises when all members on the `join` list (the *seeds*) restart without journals while other members
run on. The seeds find nobody on their list, and found a group. Two rules end that without an operator:

1. A group that has no member at any seed keeps calling its seeds. A process that is about to found a group first
   listens for such a call, and joins the caller's group instead.
2. If there are two groups all the same, one gives way: its members end as evicted ones do, and rule 1 leads them into
   the other group when they are started again.

A group *may give way* only if that costs nothing but a restart: every member has a `join` list, and none has a journal
or a state. If both groups may, the one that hears fewer members gives way, and the ids break a tie. It only shrinks
from then on, so the verdict stands. If neither may, an operator decides.

Both rules hold only between *related* groups, of which one has a member at a seed of the other. Their lists must also
have an entry in common, since a member of another deployment may have been given a seed's old IP address. A founder
without any list is related to a group that has had a member of its name.

For example, s1 to s3 are the seeds of a group with w1 and w2. They restart while w1 and w2 are cut off, and found a
group of three. When the network heals, w1 and w2 give way. If w1 had a journal, s1 to s3 would give way instead.

Source: ours.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Collection


class GroupStanding(msgspec.Struct, frozen=True):
    """What a member says of its group to a process that may not be in it."""

    group_id: str
    may_give_way: bool
    heard: int
    """How many members the speaker hears, itself included."""
    join_list: tuple[str, ...]
    """The entries of the speaker's `join` list, as they were given."""


def are_related(own_list: Collection[str], other: GroupStanding, *, has_had_its_name: bool = False) -> bool:
    """Return whether a process with `own_list` belongs to the same deployment as the member that has said `other`."""
    return not set(own_list).isdisjoint(other.join_list) if other.join_list else has_had_its_name


def gives_way(own: GroupStanding, other: GroupStanding) -> bool:
    """Return whether the group of `own` gives way to the related group of `other`."""
    is_smaller = (own.heard, own.group_id) < (other.heard, other.group_id)
    return own.may_give_way and (is_smaller or not other.may_give_way)
