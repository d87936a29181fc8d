"""The audit's verdict on one run: whether each message reached everybody once, unaltered and in causal order.

It does not depend on what the stack promises, since costs compare only between stacks that do the same work.

A member that joins or leaves must deliver only what was broadcast at least a grace time after it joined and before it
left. The grace is the longest of 1 s, 20 times the run's slowest hop, and twice its slowest delivery.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from causalcast.audit.result import AuditResult
from causalcast.lab.metrics import ENDED
from causalcast.lab.sweeps.grid import LabRun
from causalcast.lab.sweeps.records import RunRecord
from causalcast.lab.sweeps.separation import shares_state
from causalcast.protocols import stack
from causalcast.simulation import process_names
from causalcast.trace.schema import GAP

PASS: Final = "pass"
INCONCLUSIVE: Final = "inconclusive"
FAILURES: Final = {
    "lost": ("undelivered", "absent-log"),
    "repeated": ("duplicate",),
    "altered": ("altered", "not-broadcast"),
    "misordered": ("causal-order", "fifo-order", "missing-cause"),
}
"""What may have happened to messages, and the kinds of the audit's findings that show it."""
SHARED: Final = "shared"
"""The members of a simulated run have shared state outside the network. See `separation`."""
GRACE_S: Final = 1.0
"""The least grace. A member is owed all that was broadcast a grace after it came and before it went."""
GRACE_HOPS: Final = 20
"""The grace lasts for so many of the run's slowest hops: a path through a tree, and its repair after a departure."""
GRACE_DELIVERIES: Final = 2
"""It also lasts for so many of the run's slowest deliveries, since a slow protocol is not a wrong one."""
AT_REST_NS: Final = 1_000_000_000
"""If messages were broadcast or delivered so shortly before `until_ns`, the missing ones may still be on their way."""
_ROWS_AT_ONCE: Final = 20_000


def column_beside(parameters: Iterable[str]) -> str:
    """Return the name of the verdict's column. A parameter that is called `verdict` keeps its name."""
    return "audit_verdict" if "verdict" in map(str.lower, parameters) else "verdict"


def verdict_of(run: LabRun, trace: Path, record: RunRecord) -> str:
    """Return `PASS`, `INCONCLUSIVE`, or the `FAILURES` and `SHARED` with commas between them: `lost, misordered`.

    A trace shows an altered payload only if its size has changed. The `record` of a simulated run knows of the others.
    """
    from causalcast.audit.errors import InputUnusable, NothingJudged  # noqa: PLC0415 - the audit is slow to import
    from causalcast.audit.pipeline import run_audit  # noqa: PLC0415

    spec = run.spec
    assert spec is not None
    facts = _facts_of(trace)
    if not facts.has_broadcasts:
        return INCONCLUSIVE
    # A member that never delivers has no row, so the audit must be told of it. With topics it may be owed nothing.
    is_for_all = spec.is_for_all
    try:
        result = run_audit(
            [trace],
            engine="local",
            properties=("P1", "P2", "P3"),
            processes=process_names(spec.nodes) if is_for_all else None,
            grace=_grace_s(trace, record) if spec.has_faults else GRACE_S,
            across_topics=stack(spec.stack).orders_topics or run.probes.get("order", {}).get("across_topics"),
        )
    except NothingJudged:  # Nothing was delivered.
        found = {"undelivered"} if is_for_all and spec.nodes > 1 else set()
        is_decided = False
    except InputUnusable:
        return INCONCLUSIVE
    else:
        found = set(result.counts)
        is_decided = _is_decided(result, facts.unsubscribed)
    if record.measured.get(ENDED.name) == "until" and (spec.until_ns or 0) - facts.last_ns < AT_REST_NS:
        found -= set(FAILURES["lost"])
    # The audit excuses a loss that the member was told of. In a comparison of costs it is still work left undone.
    if facts.has_gaps or facts.has_evicted_survivors or (facts.has_departures and not spec.has_faults):
        found.add("undelivered")
    if record.has_altered:
        found.add("altered")
    failures = [failure for failure, kinds in FAILURES.items() if found.intersection(kinds)]
    if record.is_simulated and shares_state(run):
        failures.append(SHARED)
    return ", ".join(failures) or (PASS if is_decided else INCONCLUSIVE)


def _grace_s(trace: Path, record: RunRecord) -> float:
    """Return the time that a message may need to reach a member which is coming or going.

    A subscriber takes nothing from the moment at which it asks to go, but the trace has only the moment at which it is
    gone. The grace therefore also covers the longest time between the two. In VCube-PS that is several round trips,
    since the subscriber's own publications are acknowledged first.
    """
    longest_ns = max(GRACE_HOPS * record.slowest_copy_ns, GRACE_DELIVERIES * _slowest_delivery_ns(trace))
    return max(GRACE_S, longest_ns / 1e9) + record.slowest_unsubscription_ns / 1e9


def _slowest_delivery_ns(trace: Path) -> int:
    """Return the longest time from a broadcast to a delivery. What a joiner gets of the past does not count."""
    import pyarrow.parquet as pq  # noqa: PLC0415 - an optional dependency

    columns = ["event", "process", "topic", "origin", "counter", "time_ns"]
    kinds = [("event", "in", ["broadcast", "deliver", "join"])]
    rows = pq.read_table(trace, columns=columns, filters=kinds, use_threads=False).sort_by("time_ns")
    joined_ns: dict[str, int] = {}
    sent_ns: dict[tuple[object, ...], int] = {}
    slowest_ns = 0
    for batch in rows.to_batches(_ROWS_AT_ONCE):
        for event, process, *message, time_ns in zip(*batch.to_pydict().values(), strict=True):
            if event == "join":
                joined_ns[process] = time_ns
            elif event == "broadcast":
                sent_ns[tuple(message)] = time_ns
            elif (since_ns := sent_ns.get(tuple(message), -1)) >= joined_ns.get(process, 0):
                slowest_ns = max(slowest_ns, time_ns - since_ns)
    return slowest_ns


def _is_decided(result: AuditResult, unsubscribed: frozenset[str]) -> bool:
    """Return whether the audit has found nothing, and no absent message may have been lost.

    The audit doubts a member that has delivered nothing, since its subscription may never have worked. In a run, one
    that has left or `unsubscribed` without a finding has gone within the grace of its first message, and so it was owed
    nothing.
    """
    gone = unsubscribed | {each.process for each in result.processes if each.fate == "left"}
    leavers = {each.process for each in result.processes if each.process in gone and not each.deliveries}
    of_leavers = sum(each.undecided for each in result.entitlements if each.process in leavers)
    has_other_doubts = len(result.log_doubts) > bool(result.uncompared)
    return not result.counts and not has_other_doubts and result.entitlement_total.undecided == of_leavers


class _TraceFacts(NamedTuple):
    """What a verdict needs of a trace beside the audit's findings."""

    has_broadcasts: bool
    last_ns: int
    """The time of the last broadcast or delivery."""
    has_gaps: bool
    """Whether a member was told that it has missed messages. On an overlay it then leaves, and joins again."""
    has_evicted_survivors: bool
    """Whether a member was evicted although it has not crashed, as behind a long partition."""
    has_departures: bool
    unsubscribed: frozenset[str]
    """The processes that have ended a subscription."""


def _facts_of(trace: Path) -> _TraceFacts:
    import pyarrow.parquet as pq  # noqa: PLC0415 - an optional dependency

    keys = ["process", "event", "peer"]
    rows = pq.read_table(trace, columns=[*keys, "seq", "time_ns"], use_threads=False)
    last = rows.group_by(keys).aggregate([("seq", "max"), ("time_ns", "max")]).to_pylist()
    left = {row["process"]: row["seq_max"] for row in last if row["event"] == "leave"}
    joined = {row["process"]: row["seq_max"] for row in last if row["event"] == "join"}
    crashed = {row["process"] for row in last if row["event"] == "crash"}
    return _TraceFacts(
        any(row["event"] == "broadcast" for row in last),
        max((row["time_ns_max"] for row in last if row["event"] in {"broadcast", "deliver"}), default=0),
        any(row["peer"] == GAP for row in last) or any(joined.get(name, 0) > seq for name, seq in left.items()),
        any(row["event"] == "evict" and row["peer"] not in crashed for row in last),
        any(row["event"] in {"leave", "evict"} for row in last),
        frozenset(row["process"] for row in last if row["event"] == "unsubscribe"),
    )
