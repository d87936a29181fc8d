"""TCB's tags and `Stable` events, judged against the causal order that the oracle has seen at the applications.

That order has two holes: what a joiner's contact had consumed, and what a loss of power has left of a member's last
steps. So `Sent.causes` surely happened before a message, `Sent.unseen` surely did not, and the rest is not judged.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from causalcast import Tag
    from chaos.groups.oracle import Life, Oracle


def judge_tag(oracle: Oracle, life: Life, number: int, tag: Tag) -> None:
    """Compare the tag of a message that `life` has just sent or got with its latest tags, and with what is stable."""
    sent = oracle.messages[number]
    not_before = sent.unseen | -1 << number
    what = oracle.describe(1 << number)
    for other, earlier in life.tags:
        contradictions = not_before if earlier < tag else sent.causes
        if contradictions >> other & 1 or tag <= earlier:
            pair = f"{earlier} of {oracle.describe(1 << other)} and {tag} of {what}"
            oracle.fail("tags", f"at {life.identity}, {pair} do not compare as the messages happened")
    oracle.counts["tags compared"] += len(life.tags)
    life.tags.append((number, tag))
    if early := life.stable & not_before & ~life.maybe_stable:
        oracle.fail("stable", f"{life.identity} got {what}, which does not follow the stable {oracle.describe(early)}")


def judge_stable(oracle: Oracle, life: Life, tag: Tag, members: Iterable[Life]) -> None:
    """Check that a message becomes stable once, after its causes, and only when all `members` have consumed it."""
    namesakes = oracle.with_dot[tag.origin, tag.counter]
    number = (namesakes & life.has or namesakes).bit_length() - 1
    bit = 1 << number
    what = f"{life.identity} calls {oracle.describe(bit)} stable"
    if life.stable & bit & ~life.maybe_stable:
        oracle.fail("stable", f"{what} a second time")
    # The events of own messages overtake the others while the application takes none.
    if not life.own & bit and (skipped := oracle.messages[number].causes & _unstable(life)):
        oracle.fail("stable", f"{what} before its cause {oracle.describe(skipped)}")
    for member in members:
        if oracle.lacks(member, "") & bit:
            oracle.fail("stable", f"{what}, which {member.identity} has not consumed")
    life.stable |= bit
    life.maybe_stable &= ~bit
    oracle.counts["stable events"] += 1


def never_stable(oracle: Oracle, lives: Iterable[Life]) -> str:
    """Return a delivered message that has had no `Stable` event, in words; empty if there is none."""
    for life in lives:
        if unstable := _unstable(life):
            return f"{life.identity} was never told that {oracle.describe(unstable)} is stable"
    return ""


def _unstable(life: Life) -> int:
    return life.delivered & life.has & ~life.stable & ~life.doubtful
