"""This module judges the verdicts of `flush` and `close`, by the docstrings of `Bus.flush` and `Bus.close`.

A bus decides by acknowledgements and evictions, which a program does not see. So a verdict is judged only where the
faults leave no doubt. `Readers.judge_losses` also demands that no quiet close has hidden a loss.
"""

import math
from typing import Final, NamedTuple

from chaos.buses.reach import GRACE_S, RECONNECTING_S, SETTLING_S, TRAVEL_S, Reach
from chaos.buses.record import READ_TOPICS, Life, Record
from chaos.groups.plan import OVERLAYS

PROMPT_S: Final = 4.0
"""A call that waits for nobody takes less. One that waits in vain takes at least 5 s."""


class Call(NamedTuple):
    """A `flush` or a `close` that has ended."""

    life: Life
    name: str
    began: float
    ended: float
    verdict: str
    """One of "error", "warning" and "quiet"."""
    own: int
    """What the process had published when the call began."""
    text: str = ""


class Verdicts:
    """The judge of all calls of a run."""

    def __init__(self, record: Record, reach: Reach) -> None:
        self._record = record
        self._reach = reach

    def judge(self, call: Call) -> None:
        """Judge a call that has just ended."""
        record = self._record
        record.counts[f"{call.name}: {call.verdict}"] += 1
        seconds = call.ended - call.began
        what = f"{call.name} of {call.life.label} has ended after {seconds:.1f} s as {call.verdict}"
        if call.verdict != "quiet" or call.name == "close":
            record.note(f"{what} {call.text}")
        if call.verdict == "quiet":
            if why := self._why_not_quiet(call):
                record.fail("false success", f"{what}, although {why}")
        elif why := self._why_quiet(call) or (self._why_no_error(call) if call.verdict == "error" else ""):
            record.fail(f"false {call.verdict}", f"{what}, although {why}: {call.text}")
        if call.verdict == "warning" and (why := self._why_an_error(call, may_log=True)):
            record.fail("false success", f"{what}, although {why}")
        if call.verdict == "quiet" and seconds > PROMPT_S and not self._troubled(call) and self._was_awake(call):
            record.fail("needless wait", f"{what}, although nobody was silent")

    def _others(self, call: Call) -> list[Life]:
        return [life for life in self._record.lives if life is not call.life]

    def _was_awake(self, call: Call) -> bool:
        return call.life.woke_at < call.began

    # ------------------------------------------------------------------ false errors

    def _why_quiet(self, call: Call) -> str:
        """Return why the call must be quiet, if that is so."""
        life = call.life
        if life in self._reach.in_doubt() or not self._was_awake(call):
            return ""
        for other in self._others(call):
            is_near = other.entered_at < call.began - SETTLING_S and other.closing_at > call.ended
            is_near = is_near and self._reach.stayed_together(life, other, call.began - SETTLING_S, call.ended)
            if is_near and other not in self._reach.in_doubt() and not life.own & ~other.got:
                return f"{other.label} has all its publications, and was connected with it all the time"
        return "" if self._troubled(call) else "all others were connected with it, or have left in order"

    def _why_no_error(self, call: Call) -> str:
        """Return why the call must not raise, if that is so."""
        if not call.life.own:
            return "it has published nothing"
        if call.name == "flush" or call.life in self._reach.in_doubt() or not self._was_awake(call):
            return ""
        is_gone = (
            other.ended_at < call.ended - SETTLING_S / 5 and self._reach.finds_port_closed(call.life, other)
            for other in self._troubled(call)
        )
        return "the port of each missing member refuses connections" if all(is_gone) else ""

    def _troubled(self, call: Call) -> list[Life]:
        """Return the processes that the caller may miss or wait for. It is among them if it may have reached nobody."""
        life = call.life
        reach = self._reach
        troubled = []
        has_reached_somebody = not life.contacts - {life.host}
        for other in self._others(call):
            if other.ended_at < life.started_at and (other.has_said_goodbye or other.name == life.name):
                continue
            since = max(life.started_at, other.started_at)
            until = min(other.ended_at, call.ended)
            is_steady = reach.stayed_together(life, other, max(since, until - 3 * SETTLING_S), until)
            if not is_steady or other.end in ("kill", "crash", "journal") or other in reach.in_doubt():
                troubled.append(other)
            elif max(life.entered_at, other.entered_at) + TRAVEL_S < min(call.began, other.closing_at):
                has_reached_somebody = True
        # A bus cannot tell a member of `peers` that has not started from one that is cut off.
        met = {other.host for other in self._others(call) if other.entered_at < call.began - SETTLING_S}
        lacks_a_peer = self._record.plan.has_peers and bool(life.contacts - met - {life.host})
        return troubled + ([] if has_reached_somebody and not lacks_a_peer else [life])

    # ------------------------------------------------------------------ false successes

    def _why_not_quiet(self, call: Call) -> str:
        """Return why the call must raise or warn, if that is so."""
        if why := self._why_an_error(call, may_log=False):
            return why
        if call.own and self._is_alone_since(call, self._record.last(call.own).at):
            for other in self._others(call):
                if not other.end and self._has_known(call.life, other, call.began):
                    return f"it has published while it reached nobody, and {other.label} is running"
        return ""

    def _why_an_error(self, call: Call, *, may_log: bool) -> str:
        """Return why the call must raise, if that is so. If it `may_log`, members whose ports refuse do not count."""
        life = call.life
        if not call.own or any(other.got >> call.own.bit_length() - 1 & 1 for other in self._others(call)):
            return ""
        reach = self._reach
        others = self._others(call)
        if life.contacts - {life.host} and not any(reach.have_met(life, each, 0, call.began) for each in others):
            # A member that joins during the wait may have been sent publications in topics that it does not read.
            plan = self._record.plan
            is_merged = plan.system in OVERLAYS and self._record.last(call.own).topic not in READ_TOPICS
            has_met = any(reach.have_met(life, each, 0, math.inf) for each in others)
            may_be_sent = (plan.has_peers or is_merged) and has_met
            return "" if may_be_sent else "it had reached nobody on its list, and nobody has its last publication"
        sent_at = self._record.last(call.own).at
        if self._is_alone_since(call, sent_at - TRAVEL_S) and not reach.in_doubt():
            recently = call.ended + RECONNECTING_S - min(reach.kept_s, GRACE_S)
            for other in others:
                is_absent = other.end in ("", "kill", "crash") and other.closing_at == math.inf
                is_absent = is_absent and not (may_log and (other.end or self._has_a_proxy_refused()))
                if (
                    is_absent
                    and self._has_known(life, other, sent_at)
                    and reach.have_met(life, other, recently, sent_at)
                ):
                    return f"nobody has its last publication, and {other.label} still counts"
        return ""

    def _has_a_proxy_refused(self) -> bool:
        now = self._record.now()
        restarts = (fault for fault in self._record.plan.faults if fault.kind == "proxy-restart")
        return any(fault.at <= now <= fault.at + fault.seconds + TRAVEL_S for fault in restarts)

    def _is_alone_since(self, call: Call, since: float) -> bool:
        return not any(self._reach.have_met(call.life, each, since, call.ended) for each in self._others(call))

    def _has_known(self, life: Life, other: Life, before: float) -> bool:
        """Return whether `life` has got a message of `other` that was published before a time."""
        return any(each.at < before for _, each in self._record.each(life.got & other.own))
