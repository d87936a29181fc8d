"""This module lists the messages that an evicted member discards, and later decides which of them are lost.

The list has every unstable message that the group may lack, of any origin. It passes to the next incarnation in the
`RejoinState`. That incarnation removes what it finds in its own history, twice: at once, while it still knows most
digests, and again when the old identity's eviction is decided, since nothing more can arrive then.

A remaining message is *lost* if the group has fewer messages of its origin, or another digest or run under its dot.
Otherwise it is *unproven* if the histories had forked, and kept if they had not.

A multicast of this member whose header is kept may still be void, which means that its payload is lost. A next
incarnation that holds the topic knows whether it is. For any other incarnation the multicast is unproven, unless
recipients were known to have consumed it.

A verdict holds only for the history against which it was found. If the member resynchronizes again before the list is
decided, the next history may well have a message that the previous history has refuted. So the list is then judged
again.

A member that must resynchronize stops at once, so that its list cannot grow while it copies the state.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from causalcast.model import Dot, Lost, ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.protocols.tcb.wire.digests import Fate
from causalcast.runtime.hosts.tcb.fork_detector import HistoryComparison
from causalcast.runtime.journal.lifecycle import RejoinState

REFUTED: Final = -1
"""The marker for a discarded message whose id (origin and counter) the group uses for a different message.

The number of the run in which such a message was sent is stored as `REFUTED - run`.
"""


def with_unconfirmed(
    rejoin_state: RejoinState,
    protocol: TCBProtocol,
    me: ProcessId,
    comparison: HistoryComparison | None,
    *,
    outdated: bool,
) -> RejoinState:
    """Return `rejoin_state` plus this incarnation's messages that the member it rejoins through may lack.

    `comparison` is the comparison of histories with that member, if there was one. `outdated` says that this member has
    lost state, so that it may have used a dot twice.
    """
    counts = protocol.counts()
    if comparison is None:
        after = dict.fromkeys(counts if outdated else (me,), 0)
        uncertain = {me} if outdated else set()
    else:
        mine = comparison.mine
        theirs = comparison.theirs
        # Decide which senders' messages may differ between this member's and the group's forked histories. Within one
        # process run, only a cloned process sends different messages under one id. So suspect only this member if its
        # own outdated journal, or a newer run of this member, explains the fork.
        if not comparison.is_forked:
            uncertain = set()
        elif mine.behind or mine.newer:
            uncertain = {me}
        else:
            uncertain = set(counts)
        shared = {origin: column.count for origin, column in comparison.other.columns.items()}
        after = {
            origin: shared.get(origin, 0) if origin in mine.has_all_of or not comparison.is_forked else 0
            for origin in counts.keys() - theirs.has_all_of
        }
    gone = {origin for origin, column in comparison.other.columns.items() if column.final} if comparison else set()
    listed = list(_listed(protocol, after, uncertain, me, gone))
    earlier = [
        (each, run) if run > REFUTED else (replace(each, certain=False), REFUTED - run)
        for each, run in zip(rejoin_state.unconfirmed, _runs(rejoin_state), strict=True)
    ]
    unconfirmed = tuple(each for each, _ in earlier + listed)
    return replace(rejoin_state, unconfirmed=unconfirmed, runs=tuple(run for _, run in earlier + listed), identity=me)


def unconfirmed(protocol: TCBProtocol, origins: Mapping[ProcessId, int]) -> tuple[Lost, ...]:
    """Return the unstable messages of `origins` above the given counters, for a member without a journal."""
    return tuple(each for each, _ in _listed(protocol, origins, set(origins)))


def _listed(
    protocol: TCBProtocol,
    after: Mapping[ProcessId, int],
    uncertain: set[ProcessId],
    me: ProcessId = "",
    gone: Collection[ProcessId] = (),
) -> Iterator[tuple[Lost, int]]:
    """Yield each unstable message above the counters `after`, and each own multicast whose payload may be lost.

    Each message comes with the run in which it was sent. Messages of `uncertain` origins are marked as not certain.
    """
    own = {me: 0} if me and protocol.multicast.is_on else {}
    for each, run in protocol.unstable_messages({**after, **own}):
        if each.counter <= after.get(each.origin, each.counter) and not protocol.multicast.may_become_void(each, gone):
            continue
        if (opened := protocol.multicast.opened(each)) is not None:
            dot = Dot(each.origin, each.counter)
            payload, topic, to = opened
            certain = each.origin not in uncertain
            lost = Lost(dot, payload, topic, certain, stamp=each.digest, to="holders" if to == () else to)
            yield replace(lost, id=protocol.id_of(dot, topic)), run


def _runs(rejoin_state: RejoinState) -> tuple[int, ...]:
    """Return, for each unconfirmed message, the number of its sender's run, or 0 if an old release stored none."""
    return rejoin_state.runs or (0,) * len(rejoin_state.unconfirmed)


def _fates(rejoin_state: RejoinState, protocol: TCBProtocol) -> list[tuple[Lost, int, Fate]]:
    """Return the unconfirmed messages that the group is not known to have, each with its run and its fate.

    A matching digest also proves that the group has the earlier messages of that origin and run.
    """
    fates = [
        (each, run, Fate.LOST if run <= REFUTED else protocol.fate(each.dot, each.stamp, run))
        for each, run in zip(rejoin_state.unconfirmed, _runs(rejoin_state), strict=True)
    ]
    proven = {(each.dot.origin, run): each.dot.counter for each, run, fate in fates if fate is Fate.KEPT}
    found = []
    for each, run, fate in fates:
        is_kept = fate is not Fate.LOST and each.dot.counter <= proven.get((each.dot.origin, run), 0)
        if fate is not Fate.LOST and _is_own_multicast(each, rejoin_state):
            is_void = protocol.multicast.is_void(each.dot, each.topic) if each.to == "holders" else None
            if is_void is not False:
                found.append((each, run, Fate.LOST if is_void else Fate.UNKNOWN))
                continue
        if not is_kept:
            found.append((each, run, fate))
    return found


def _is_own_multicast(each: Lost, rejoin_state: RejoinState) -> bool:
    return each.to is not None and member_name(each.dot.origin) == member_name(rejoin_state.identity)


def narrowed(rejoin_state: RejoinState, protocol: TCBProtocol) -> RejoinState:
    """Drop from `rejoin_state` the messages that the group has; mark those whose id it reused as `REFUTED`."""
    counts = protocol.counts()
    fates = _fates(rejoin_state, protocol)
    runs = [
        REFUTED - run
        if fate is Fate.LOST and run > REFUTED and each.dot.counter <= counts.get(each.dot.origin, 0)
        else run
        for each, run, fate in fates
    ]
    return replace(rejoin_state, unconfirmed=tuple(each for each, _, _ in fates), runs=tuple(runs))


def is_decided(rejoin_state: RejoinState, protocol: TCBProtocol) -> bool:
    """Return whether none of the evicted incarnation's unconfirmed messages can still reach the group."""
    if not rejoin_state.unconfirmed:
        return True
    # Postpone deciding which messages are lost, because a multicast's payload may be about to be declared lost too.
    if protocol.multicast.may_be_stuck:
        return False
    return (
        not protocol.evicts_anybody
        and (rejoin_state.identity or rejoin_state.unconfirmed[0].dot.origin) not in protocol.present()
    )


def losses(rejoin_state: RejoinState, protocol: TCBProtocol) -> tuple[Lost, ...]:
    """Return the `Lost` events for the application. Call this once `is_decided` is true."""
    return tuple(
        replace(each, certain=fate is Fate.LOST)
        for each, _, fate in _fates(rejoin_state, protocol)
        if fate is not Fate.LIKELY_KEPT or not each.certain
    )
