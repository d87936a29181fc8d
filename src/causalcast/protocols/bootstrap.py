"""The rule that decides which process bootstraps a group, for TCB, the overlays and LoCaMu.

A process without a state asks every address of its `join` list. If a member answers, it joins there. Otherwise it
bootstraps the group if all of this holds:

1. It is on its own list.
2. Every address of the list has answered. A majority is not enough: the unreachable address may be the last member.
3. It ranks first among the processes that can bootstrap the group. The smallest name is first.
4. No other process claims the role.

A process *claims* the role while 1 and 3 hold, and before its first round of questions. It says so in its answers. Rule
4 matters if two lists differ, as they do for a moment when they are one DNS name. A bootstrapping process has made its
claim before it asks. So of two processes that ask each other, at least one receives the other's claim.

For example, `hq` lists itself and its child `alpha`, and `alpha` lists only `hq`. After its first round, `alpha` says
that it cannot bootstrap the group, by rule 1. So `hq` bootstraps it, although `alpha` is the smaller name. If both list
both, `alpha` bootstraps it, and `hq` joins.

A bus drops rule 2, since it must start while another machine is down. A second group then costs it only a gap.

Members of an overlay send no claims, and need none: two overlays merge when they meet.
"""

from collections.abc import Collection
from typing import NamedTuple


class Seeker(NamedTuple):
    """The reply to a discovery request from a process that has neither joined nor bootstrapped a group yet."""

    name: str
    is_me: bool
    """Whether the reply comes from the asking process itself, which has dialled its own address."""
    claims: bool = False
    """Whether the replying process announces that it is going to bootstrap the group."""
    can_found: bool = True
    """False if the replying process is known never to bootstrap the group, whatever its rank."""
    send_only: bool = False
    """Whether the process is a send-only member. It then ranks last for bootstrap, as it has no state for joiners."""
    incarnation: int = 0
    """The incarnation number, which breaks the tie between two bootstrap candidates with one name."""


class BootstrapDecision(NamedTuple):
    """A process's decision on who bootstraps the group, after one round of replies from its seed addresses."""

    founder: str
    """The name of the best candidate to bootstrap the group; empty if no process that replied can bootstrap it."""
    claims: bool
    """Whether this process announces in its replies from now on that it will bootstrap the group."""
    bootstraps: bool
    """Whether this process bootstraps the group now."""


def who_bootstraps(seekers: Collection[Seeker], *, all_have_answered: bool) -> BootstrapDecision:
    """Decide who bootstraps the group, from one round of replies in which no existing member has answered.

    `all_have_answered` says whether `seekers` has a reply from every address of the `join` list.
    """
    able = [each for each in seekers if each.can_found]
    first = min(able, key=lambda each: (each.send_only, each.name, each.incarnation), default=None)
    if first is None:
        return BootstrapDecision("", claims=False, bootstraps=False)
    has_other_claim = any(each.claims and not each.is_me for each in seekers)
    return BootstrapDecision(
        first.name, claims=first.is_me, bootstraps=first.is_me and all_have_answered and not has_other_claim
    )
