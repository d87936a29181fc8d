"""A process of VCube-PS that has no state claims its name, by asking all members what they know of it.

Only first-hand knowledge decides. One member that is connected to the name's holder makes the process wait. Otherwise
one member that has found the latest holder unreachable or ended lets the process succeed that holder. A member that has
just started, or has no connection to the holder, is unsure: it dials the holder, and matters only until another member
knows more. So members that start together do not block each other, and a stray process gets no name from members that
can reach its holder.

A witness may end before the holder is found silent, as it does when all members restart. The process then goes on as a
successor, since a needless suffix does no harm: at once if the witness's own successor answers, and otherwise when its
time is up. It fails only if no member at all answers, because its addresses may be wrong.

If nobody knows the name, the process is an initial member. `admission` handles the case that this was a mistake.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from causalcast.model import ProcessId
from causalcast.model.roster import SUFFIX_BITS

_LATEST_SECOND: Final = 2**32 - 2**24
"""The cap on an epoch's timestamp, so that a clock that is far ahead leaves space for later epochs in 64 bits."""


class Testimony(Enum):
    """A member's answer when a starting process asks whether its name is in use."""

    NOTHING = auto()
    """The answering member knows of no process that has ever used the starting process's name."""
    ABSENT = auto()
    """The member cannot be reached, or refuses the starting process."""
    LATER = auto()
    """The answering member must be asked again, perhaps as it is overloaded. It does not say if the name is in use."""
    HELD = auto()
    UNSURE = auto()
    VACANT = auto()


class ClaimAnswer(NamedTuple):
    """One member's answer to a starting process that asks whether its name is free."""

    testimony: Testimony
    reason: str = ""
    second: int = 0
    """With `UNSURE` and `VACANT`, the timestamp in seconds of the epoch of the last process that used the name."""


def testify(*, is_known: bool, is_heard: bool, is_gone: bool, is_founder: bool, knows_founders: bool) -> Testimony:
    """Return a member's answer on whether a name is in use.

    The first three arguments describe the name's holder, and the others the answering member.

    A successor never reports a name as unused, since it may not know all initial members, and a needless suffix does no
    harm.
    """
    if is_founder and not is_known:
        return Testimony.NOTHING
    if is_gone or (knows_founders and not is_known):
        return Testimony.VACANT
    return Testimony.HELD if is_heard else Testimony.UNSURE


class Claim:
    """The answers that a starting process has received when asking the members whether its name is in use."""

    def __init__(self) -> None:
        self._witnesses: set[ProcessId] = set()
        """The members that have ever shown that an earlier process used this process's name."""
        self._answers: dict[ProcessId, ClaimAnswer] = {}
        self._latest_second = 0
        self._vacant_second = -1

    @property
    def is_name_used(self) -> bool:
        """Whether an earlier process has used the name, so that this process must start as a new incarnation."""
        return bool(self._witnesses)

    @property
    def is_answered(self) -> bool:
        """Whether any member has answered the question whether this process's name is in use."""
        return len(self.absent) < len(self._answers)

    def witnessed(self, peer: ProcessId) -> None:
        """Record that `peer` has known an earlier process with this process's name."""
        self._witnesses.add(peer)

    def answered(self, peer: ProcessId, answer: ClaimAnswer) -> None:
        """Record the latest answer of `peer`."""
        self._answers[peer] = answer
        if answer.testimony in (Testimony.HELD, Testimony.UNSURE, Testimony.VACANT):
            self.witnessed(peer)
        self._latest_second = max(self._latest_second, answer.second)
        if answer.testimony is Testimony.VACANT:
            self._vacant_second = max(self._vacant_second, answer.second)

    @property
    def awaited(self) -> list[ProcessId]:
        """The members whose answers keep this starting process from using its name, and that must be asked again."""
        unsure = [peer for peer in self._saying(Testimony.UNSURE) if self._answers[peer].second > self._vacant_second]
        return self._saying(Testimony.HELD) + self._saying(Testimony.LATER) or unsure

    @property
    def absent(self) -> list[ProcessId]:
        """The members that could not be reached when they were last asked whether this process's name is in use."""
        return self._saying(Testimony.ABSENT)

    def _saying(self, testimony: Testimony) -> list[ProcessId]:
        return [peer for peer, answer in self._answers.items() if answer.testimony is testimony]

    def objection(self, *, is_time_up: bool = False) -> str:
        """Return why this starting process cannot use its member name yet, or an empty string if it can."""
        if awaited := self.awaited:
            return self._answers[awaited[0]].reason or f"{awaited[0]} objects"
        answering = self._saying(Testimony.NOTHING)
        silent = sorted(self._witnesses.difference(answering))
        if not silent or self._vacant_second >= 0 or (is_time_up and answering):
            return ""
        if answering:
            return f"its name was used before, and {silent[0]}, which knows the former holder, does not answer"
        return "its name was used before, and no member answers: check the addresses in peers"

    def new_epoch(self, now: float, suffix: int) -> int:
        """Return an epoch (incarnation number) later than any that the members have reported for this name.

        `now` is the time of day, and `suffix` has `SUFFIX_BITS` random bits.
        """
        second = max(min(int(now), _LATEST_SECOND), self._latest_second + 1)
        return second << SUFFIX_BITS | suffix | 1
