"""The check of a client history from file to verdict.

Formally (after Biswas and Enea, and Terry and others): a guarantee holds when there is one total order of the writing
transactions that extends happens-before (session order and reads-from) such that no read of a key returns a write
older than one that the guarantee demands it not to miss. Demands become edges, demanded write before returned write;
such an order exists exactly when happens-before and these edges have no cycle. `guarantees` lists the demands.
That is causal convergence. Causal memory asks for such an order for each session by itself; see `memory`.

Cost: clocks O(n k) for n transactions of k sessions, demands O(reads * sessions of the key * log), the cycle
O(n + edges). From `SPARK_ROWS` reads and writes on Spark computes the demands, key by key in parallel.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, get_args

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints
from causalcast.audit.engine.depot import Stored, store
from causalcast.audit.errors import InputUnusable
from causalcast.audit.graph import cycle
from causalcast.audit.histories import broadcast
from causalcast.audit.histories.guarantees import CC, GUARANTEES, MW, ROWS, demands
from causalcast.audit.histories.lists import list_orders
from causalcast.audit.histories.longfork import long_forks
from causalcast.audit.histories.memory import SessionOrders
from causalcast.audit.histories.reading import Loaded, load_history
from causalcast.audit.histories.resolve import Resolved, TransactionClocks, past_of, resolve
from causalcast.audit.histories.result import Consistency, HistoryFinding, HistoryResult, Judgement, Unjudged, Verdict
from causalcast.audit.histories.words import Words
from causalcast.spark.session import spark_session

type Mask = NDArray[np.bool_]

SPARK_ROWS: Final = 300_000
"""Reads and writes from which on starting Spark is worth it."""
SPARK_TASK_ROWS: Final = 1_000_000
"""Reads and writes for each task of Spark."""
SAMPLE: Final = 50
"""The most findings of one property in a result."""
LONG_FORK: Final = "no-long-fork"
_FATAL: Final = ("aborted-read", "future-read", "intermediate-read")
_CHOSEN: Final = "Values repeat: the guarantees hold with each read taken to return the last write of its value."
_NOTES: Final[dict[Consistency, tuple[str, str]]] = {
    "causal-convergence": (
        "Judged as causal convergence: all sessions must agree on one order of concurrent writes.",
        "Not judged: real-time order, serializability and snapshot isolation.",
    ),
    "causal-memory": (
        "Judged as causal memory: each session may see concurrent writes in an order of its own.",
        "Not judged: real-time order, serializability, snapshot isolation, and whether keys converge.",
    ),
    "reliable-broadcast": (
        "Judged as reliable broadcast: the final reads must have every message that was acknowledged or read.",
        "Not judged: the order in which messages arrive. --model causal-memory judges it.",
    ),
}
_ONLY_ORDERS: Final = (
    "All findings are about the order of writes. "
    "If sessions may order concurrent ones differently, give --model causal-memory."
)
_UNDECIDING: Final = frozenset(
    {"ambiguous-read", "phantom-read", "set-aside", "long-fork", "no-reads", "no-final-read"}
)


def check_history(
    path: Path,
    *,
    form: str | None = None,
    model: Consistency | None = None,
    initial: str | int | None = None,
    master: str | None = None,
    progress: Callable[[str], None] | None = None,
) -> HistoryResult:
    """Check one history; `form` is one of `reading.FORMATS`, without it the file's name decides.

    `model` is by default reliable broadcast for a history of broadcasts, else causal convergence. `initial` is the
    value of every key before its first write, written as in the history.

    Raises:
        InputUnusable: nothing in the file can be judged, or it is too large.
        EnvironmentUnusable: it is large and Spark cannot run here.
    """
    say = progress or (lambda _: None)
    say(f"Reading {path}")
    loaded = load_history(path, form, None if initial is None else str(initial))
    return judge_history(loaded, str(path), model=model, master=master, progress=say)


def judge_history(
    loaded: Loaded,
    source: str,
    *,
    model: Consistency | None = None,
    master: str | None = None,
    progress: Callable[[str], None] | None = None,
) -> HistoryResult:
    """Judge a history that has been read; see `check_history`."""
    consistency = model or ("reliable-broadcast" if loaded.history.broadcasts else "causal-convergence")
    if consistency not in get_args(Consistency):
        raise InputUnusable(f"there is no model {model!r}: choose among {', '.join(get_args(Consistency))}")
    if consistency == "reliable-broadcast" and loaded.history.model != "set":
        raise InputUnusable(f"{source}: reliable-broadcast is judged on sets, and this is a {loaded.history.model}")

    def judge(some: Loaded, *, choose: bool = False) -> HistoryResult:
        some = replace(some, history=some.history.from_initial(choose=choose))
        return _Judge(some, source, consistency, master, progress or (lambda _: None), choose=choose).run()

    result = judge(loaded)
    if result.verdict == "fail" and loaded.uncertain_from:
        return _of_certain_reads(result, judge(loaded.certain()))
    ambiguous = any(item.kind == "ambiguous-read" for item in result.unjudged)
    choice_may_decide = result.verdict == "undecided" and ambiguous and result.model == "register" and not loaded.lost
    if choice_may_decide:
        # One choice of writes that explains all reads proves the guarantees. One that fails proves nothing.
        chosen = judge(loaded, choose=True)
        if chosen.verdict == "pass":
            unjudged = tuple(item for item in chosen.unjudged if item.kind != "repeated-value")
            return replace(chosen, unjudged=unjudged, notes=(_CHOSEN, *chosen.notes))
    return result


def _of_certain_reads(whole: HistoryResult, certain: HistoryResult) -> HistoryResult:
    """Return the result for the certain reads. A guarantee that only uncertain reads violate is not judged."""
    if certain.counts == whole.counts:
        return whole
    guarantees: dict[str, Judgement] = {
        name: "not judged" if name in whole.counts and name not in certain.counts else judgement
        for name, judgement in whole.guarantees.items()
    }
    guarantees.update(dict.fromkeys(certain.counts, "violated"))
    first = next((finding for finding in whole.findings if finding not in certain.findings), whole.findings[0])
    detail = f"reads of keys that an operation set aside may have written; else {first.kind}: {first.witness[-1]}"
    unjudged = (*whole.unjudged, Unjudged("uncertain-read", whole.reads - certain.reads, detail))
    return replace(certain, guarantees=guarantees, reads=whole.reads, unjudged=unjudged)


class _Judge:
    """One check of one history. `violated` counts all violations by guarantee, and `findings` is a sample of them."""

    def __init__(
        self,
        loaded: Loaded,
        source: str,
        consistency: Consistency,
        master: str | None,
        say: Callable[[str], None],
        *,
        choose: bool,
    ) -> None:
        self.loaded = loaded
        self.history = loaded.history
        self.consistency = consistency
        self.causal = consistency != "reliable-broadcast"
        self.delivery = self.history.broadcasts or not self.causal
        """Whether the guarantees of a broadcast are judged."""
        self.master = master
        self.say = say
        self.source = source
        self.resolved: Resolved = resolve(self.history, choose=choose)
        self.words = Words(self.resolved, source)
        self.violated: Counter[str] = Counter()
        self.findings: list[HistoryFinding] = []
        self.unjudged: list[Unjudged] = []
        self.judged = list(GUARANTEES) if self.causal else []
        self.rested = 0
        """The number of reads that the verdict rests on."""

    def run(self) -> HistoryResult:
        """Run the checks that the model and the workload call for, and return the result."""
        self._troubles()
        if self.causal:
            self._order()
        if self.delivery:
            self._broadcasts()
        if self.history.snapshots:
            self.judged.append(LONG_FORK)
            forks = long_forks(self.resolved)
            if forks is None:
                self.judged.remove(LONG_FORK)
                self.unjudged.append(Unjudged("long-fork", 1, "keys with more than one value: long forks not judged"))
            else:
                self.violated[LONG_FORK] += len(forks)
                for first, second in forks[:SAMPLE]:
                    self._add(LONG_FORK, "long-fork", first, self.words.fork(first, second), count=False)
        return self._result()

    def _order(self) -> None:
        """Judge the session guarantees and causal consistency."""
        self.say("Ordering the transactions")
        past = past_of(self.resolved)
        if isinstance(past, list):
            self._round(past)
            return
        self.say("Checking every key")
        self._demands(past)
        if self.rested == 0 and not self.history.snapshots:
            self.judged = []
            self.unjudged.append(Unjudged("no-reads", 1, "no read returned what one known operation wrote"))

    def _broadcasts(self) -> None:
        """Judge the guarantees of reliable broadcast."""
        history = self.history
        self.judged += broadcast.GUARANTEES
        for breach in broadcast.breaches(self.resolved):
            self.violated[breach.guarantee] += breach.messages
            if breach.guarantee == broadcast.DELIVERY:
                text = self.words.lost(breach.read, breach.messages, breach.write)
            else:
                text = self.words.listed(breach.kind, breach.read, -1, -1)
            self._add(breach.guarantee, breach.kind, breach.read, text, count=False)
        if history.unfinished or not history.final:
            self.judged.remove(broadcast.DELIVERY)
            detail = "no read begins after the last write"
            if history.unfinished:
                detail = f"final reads that did not succeed; the first: {self.source}:{history.unfinished[0]}"
            self.unjudged.append(Unjudged("no-final-read", len(history.unfinished) or 1, detail))

    # --------------------------------------------------------------------------- reads by themselves

    def _troubles(self) -> None:
        """Report the reads that are wrong by themselves, and the input that no verdict can rest on."""
        unjudged_reads: dict[str, list[int]] = {}
        for trouble in self.resolved.troubles:
            is_violation = trouble.kind in _FATAL or (trouble.kind == "phantom-read" and self.history.start_known)
            if trouble.kind == "own-write-missed":
                self._add("read-your-writes", trouble.kind, trouble.read, self.words.trouble(trouble))
                self.violated["causal-consistency"] += 1
            elif is_violation:
                name = broadcast.NO_CREATION if self.delivery else "causal-consistency"
                self._add(name, trouble.kind, trouble.read, self.words.trouble(trouble))
            elif self.causal or trouble.kind == "phantom-read":
                unjudged_reads.setdefault(trouble.kind, []).append(trouble.read)
        said = {
            "phantom-read": "nobody wrote (if one is the initial value, give --initial)",
            "ambiguous-read": "several operations wrote",
        }
        for kind, reads in unjudged_reads.items():
            first = self.words.read(reads[0])
            self.unjudged.append(Unjudged(kind, len(reads), f"reads of values that {said[kind]}; the first: {first}"))
        if self.resolved.repeated.size and self.causal:
            first = self.words.write(int(self.resolved.repeated[0]))
            detail = f"writes of values that another write of the key has too; the first: {first}"
            self.unjudged.append(Unjudged("repeated-value", int(self.resolved.repeated.size), detail))
        if self.loaded.lost:
            line, reason = self.loaded.set_aside[0]
            detail = f"operations that cannot be used; the first: {self.source}:{line}: {reason}"
            self.unjudged.append(Unjudged("set-aside", self.loaded.lost, detail))

    def _round(self, nodes: list[int]) -> None:
        """Report a cycle in happens-before itself. No other guarantee can be judged then."""
        self.violated["causal-consistency"] += 1
        self.findings.append(
            HistoryFinding(
                "causal-consistency",
                "cyclic-order",
                self.words.session(nodes[0]),
                f"{len(nodes)} transactions each happened before the next, and the last before the first",
                self.words.walk(nodes),
            )
        )
        self.judged = ["causal-consistency"]

    # ------------------------------------------------------------------------------------- guarantees

    def _demands(self, past: TransactionClocks) -> None:
        """Report the reads that miss a write, and the cycles among the orders of writes that the reads demand."""
        rows = self._rows()
        found = self._unmet(rows, past)
        guarantee, read, needed, returned = (np.asarray(found.column(name)) for name in found.column_names)
        registers = self.history.model == "register"
        if registers:
            known = returned >= 0
            kept = np.flatnonzero(known)
            older = returned[kept]
            newer = needed[kept]
            stale = np.zeros(read.size, dtype=bool)
            stale[kept] = past.precedes(older, newer)
            settled = np.zeros(read.size, dtype=bool)
            settled[kept] = past.precedes(newer, older)
            direct = ~known | stale
            edges = known & ~stale & ~settled
        else:
            direct = np.ones(read.size, dtype=bool)
            edges = ~direct
        self._direct(guarantee[direct], read[direct], needed[direct], returned[direct])
        if self.history.model == "list":
            self._lists(past)
        elif self.consistency == "causal-memory":
            sessions = past.chain[self.resolved.read_txn[read]]
            missed = read[direct]
            orders = SessionOrders(self.resolved, past)
            for session in np.unique(sessions[edges]).tolist():
                mine = edges & (sessions == session)
                if not self._session_is_consistent(orders, rows, past.chain == session, missed):
                    self._cycles(GUARANTEES[:CC], guarantee[mine], needed[mine], returned[mine], read[mine])
        else:
            self._cycles(GUARANTEES, guarantee[edges], needed[edges], returned[edges], read[edges])

    def _session_is_consistent(self, orders: SessionOrders, rows: pa.Table, session: Mask, missed: Ints) -> bool:
        """Judge one session as a causal memory, and return whether it passes.

        The reads `missed` are reported already.
        """
        reads = np.asarray(rows.column("read"))
        txn = np.asarray(rows.column("txn"))
        mine = (reads >= 0) & session[txn] & ~np.isin(reads, missed)
        if not mine.any():
            return False
        seen = rows.column("seen").filter(mine).to_pylist()
        found = orders.demands(reads[mine], np.array([some[0] if some else -1 for some in seen], dtype=np.int64))
        before = self.violated[GUARANTEES[CC]]
        edges = found.returned >= 0
        self._direct(np.full(edges.size, CC)[~edges], *(column[~edges] for column in found))
        self._cycle(GUARANTEES[CC], found.needed[edges], found.returned[edges], found.read[edges])
        return self.violated[GUARANTEES[CC]] == before

    def _cycles(self, names: Sequence[str], guarantee: Ints, needed: Ints, returned: Ints, read: Ints) -> None:
        for number, name in enumerate(names):
            chosen = guarantee == number
            self._cycle(name, needed[chosen], returned[chosen], read[chosen])

    def _unmet(self, table: pa.Table, past: TransactionClocks) -> pa.Table:
        """Return the unmet demands of all reads. A large history is judged on Spark, by ranges of keys."""
        registers = self.history.model == "register"
        if table.num_rows < SPARK_ROWS:
            return demands(table, past, registers=registers)
        self.say(f"Starting Spark for {table.num_rows:,} reads and writes")
        with spark_session(self.master) as session:
            from causalcast.audit.engine.spark import running  # noqa: PLC0415 - small histories need no PySpark

            with running(session, say=self.say) as engine:
                parts = max(2 * engine.cores, table.num_rows // SPARK_TASK_ROWS)
                keys = np.asarray(table.column("key"))
                # Ranges of keys, so that the demands come in the order in which one process finds them.
                part = np.searchsorted(np.sort(keys)[:: 1 + keys.size // parts], keys, side="right")
                tasks = [table.filter(part == number) for number in np.unique(part)]
                stage = partial(_demands, store(past, engine.folder), registers)
                return pa.concat_tables(engine.run("Judging the reads of each key", stage, tasks).results)

    def _rows(self) -> pa.Table:
        """Return the writes and the reads that can be judged, as `ROWS`.

        A read of a register can be judged if it returned the initial state, or one known write of another transaction.
        """
        resolved = self.resolved
        writes = resolved.write_txn.size
        every = np.arange(resolved.read_txn.size)
        starts = resolved.read_starts
        usable = resolved.seen >= 0
        usable[usable] = resolved.chain[resolved.write_txn[resolved.seen[usable]]] >= 0
        lengths = np.diff(starts)
        keep = np.arange(writes)
        if self.history.model == "register":
            good = np.ones(every.size, dtype=bool)
            owner = np.repeat(every, lengths)
            good[owner[~usable]] = False
            own = resolved.write_txn[np.maximum(resolved.seen, 0)] == resolved.read_txn[owner] if writes else usable
            good[owner[own & usable]] = False
            every = every[good & (resolved.own < 0)]
        else:
            keep = np.setdiff1d(keep, resolved.repeated)
        self.rested = int(every.size + (resolved.own >= 0).sum())
        numbers = resolved.seen.copy()
        if self.history.model == "register" and writes:
            numbers = np.where(usable, resolved.write_txn[np.maximum(resolved.seen, 0)], -1)
        parts = [numbers[starts[read] : starts[read + 1]] for read in every.tolist()]
        flat = np.concatenate(parts) if parts else np.zeros(0, dtype=np.int64)
        ends = np.cumsum([0, *([0] * keep.size), *[part.size for part in parts]])
        return pa.Table.from_arrays(
            [
                pa.array(np.concatenate((resolved.write_key[keep], resolved.read_key[every]))),
                pa.array(np.concatenate((resolved.write_txn[keep], resolved.read_txn[every]))),
                pa.array(np.concatenate((keep, np.full(every.size, -1)))),
                pa.array(np.concatenate((np.full(keep.size, -1), every))),
                pa.array(np.concatenate((resolved.write_order[keep], resolved.read_order[every]))),
                pa.ListArray.from_arrays(pa.array(ends, pa.int32()), pa.array(flat)),
            ],
            schema=ROWS,
        )

    def _direct(self, guarantee: Ints, read: Ints, needed: Ints, returned: Ints) -> None:
        """Report reads that miss a write by themselves, each under the most specific guarantee that it breaks."""
        if read.size == 0:
            return
        for number, name in enumerate(GUARANTEES):
            self.violated[name] += int(np.unique(read[guarantee == number]).size)
        order = np.lexsort((needed, guarantee, read))
        first = order[np.r_[True, read[order][1:] != read[order][:-1]]]
        for at in first.tolist():
            name = GUARANTEES[guarantee[at]]
            if self._has_room(name):  # to describe one costs a look at all writes
                kind, text = self.words.missed(int(read[at]), int(needed[at]), int(returned[at]))
                self._add(name, kind, int(read[at]), text, count=False)

    def _cycle(self, name: str, needed: Ints, returned: Ints, read: Ints | None) -> None:
        """Report a cycle of happens-before and the edges from `needed` to `returned`.

        `read` has the read that demands each edge, or is `None` if the order of a list shows the edges.
        """
        resolved = self.resolved
        if needed.size == 0:
            return
        before = np.concatenate((resolved.before, needed))
        after = np.concatenate((resolved.after, returned))
        nodes = cycle(self.history.transactions, before, after)
        if not nodes:
            return
        self.violated[name] += 1
        if name != GUARANTEES[CC]:
            self.violated[GUARANTEES[CC]] += 1
        why = {} if read is None else {(int(a), int(b)): int(r) for a, b, r in zip(needed, returned, read, strict=True)}
        detail = f"the reads demand an order of {len(nodes)} writing transactions that goes round"
        witness = self.words.walk(nodes, why)
        # The most specific guarantee has a cycle that several share.
        same = next((finding for finding in self.findings if finding.witness == witness), None)
        if same is not None and same.property == GUARANTEES[CC]:
            self.findings.remove(same)
        is_most_specific = same is None or same.property == GUARANTEES[CC]
        if is_most_specific and self._has_room(name):
            self.findings.append(
                HistoryFinding(name, "conflicting-order", self.words.session(nodes[0]), detail, witness)
            )

    def _lists(self, past: TransactionClocks) -> None:
        """Check the order in which lists show their elements: to all sessions, or in a causal memory to each."""
        sessions = past.chain[self.resolved.read_txn] * (self.consistency == "causal-memory")
        for session in np.unique(sessions).tolist():
            orders = list_orders(self.resolved, past, np.flatnonzero(sessions == session))
            for kind, read, one, other in orders.troubles:
                name = GUARANTEES[MW] if kind == "reordered-writes" else GUARANTEES[CC]
                if name != GUARANTEES[CC]:
                    self.violated[GUARANTEES[CC]] += 1
                self._add(name, kind, read, self.words.listed(kind, read, one, other))
            self._cycle(GUARANTEES[CC], orders.before, orders.after, None)

    # ----------------------------------------------------------------------------------------- result

    def _add(self, name: str, kind: str, read: int, text: tuple[str, tuple[str, ...]], *, count: bool = True) -> None:
        if count:
            self.violated[name] += 1
        if self._has_room(name):
            session = self.words.session(int(self.resolved.read_txn[read]))
            self.findings.append(HistoryFinding(name, kind, session, *text))

    def _has_room(self, name: str) -> bool:
        return sum(finding.property == name for finding in self.findings) < SAMPLE

    def _result(self) -> HistoryResult:
        """Return the verdict, with the judgement on each guarantee."""
        counts = +self.violated
        names = [*(GUARANTEES if self.causal else ()), *(broadcast.GUARANTEES if self.delivery else ())]
        names += [LONG_FORK] if self.history.snapshots else []
        unjudged = {item.kind for item in self.unjudged}
        # A value that nobody wrote may be the initial one, and then stale.
        judged = {LONG_FORK}.intersection(self.judged) if "phantom-read" in unjudged else self.judged
        guarantees: dict[str, Judgement] = {
            name: "violated" if counts[name] else "holds" if name in judged else "not judged" for name in names
        }
        verdict: Verdict = "fail" if counts else "undecided" if unjudged & _UNDECIDING else "pass"
        notes = [*self.history.notes, *_NOTES[self.consistency]]
        kinds = {finding.kind for finding in self.findings}
        only_orders_conflict = kinds and kinds <= {"conflicting-order", "incompatible-order"}
        if self.consistency == "causal-convergence" and only_orders_conflict:
            notes.append(_ONLY_ORDERS)
        resolved = self.resolved
        return HistoryResult(
            source=self.source,
            model=self.history.model,
            verdict=verdict,
            guarantees=guarantees,
            transactions=self.history.transactions,
            sessions=len(self.history.sessions),
            reads=int(resolved.read_txn.size),
            writes=int(resolved.write_txn.size),
            counts=dict(counts),
            findings=tuple(sorted(self.findings, key=lambda finding: names.index(finding.property))),
            unjudged=tuple(self.unjudged),
            notes=tuple(notes),
            consistency=self.consistency,
        )


def _demands(past: Stored[TransactionClocks], registers: bool, rows: pa.Table) -> Iterator[pa.Table]:
    yield demands(rows, past.get(), registers=registers)
