"""Reference values beside ours: expected, measured, verdict.

- `met`: all checks of the answer hold.
- `missed`: one does not. Nothing is tuned to fit: the row says by how much.
- `explained`: one does not, or none can be made, and the answer says why: the cited work contradicts itself, or leaves
  out what decides it. A row whose run is too small or too short to compare is `explained`, whatever its checks say.
- `unanswered`: no experiment answers the row, or its results are not there.

People read the `outcome`, which tells a difference from a mistake of the publication.

An *exact* value must hold for every seed, and any other value on average. A value that was published from a single run
agrees if it lies within the range of 20 or more of our runs; with fewer runs, its tolerance applies.

`lab compare` and `lab show` read `./results`, the package's results, or `--results`. For a user's own file they take
the newer of `./results` and `build/lab`.
"""

from collections.abc import Mapping, Sequence
from math import isinf
from typing import Final, Literal, TypeAlias

import msgspec

from causalcast.lab.experiment import Check, Experiment, ExperimentAnswer, expected_of, tolerance_of
from causalcast.lab.model.references import FORMULA, MEASUREMENT, Reference, references
from causalcast.lab.model.tolerance import accepts, band, needs_expected
from causalcast.lab.sweeps.summary import Summary
from causalcast.lab.verdicts.estimate import Estimate, NotMeasuredError, estimate

Verdict: TypeAlias = Literal["met", "missed", "explained", "unanswered"]
VERDICTS: Final[tuple[Verdict, ...]] = ("met", "missed", "explained", "unanswered")
MISTAKE: Final = "publication's mistake"
NOT_COMPARABLE: Final = "not comparable"
OUTCOMES: Final = ("agree", "differ", MISTAKE, NOT_COMPARABLE, "not tried")
SPREAD_RUNS: Final = 20
"""Runs from which on their range judges a value of one run. One more run falls within it in 19 of 21 cases or more."""
SYSTEM_PARAMETERS: Final = frozenset({"stack", "system", "config"})
"""The parameters that choose a system. A check that varies one of them compares two systems."""
NO_ANSWER: Final = "no experiment answers it"


class Checked(msgspec.Struct, frozen=True):
    """One check of an answer."""

    says: str
    expected: float | str | None
    tolerance: str
    measured: float | str | None
    interval: tuple[float, float] | None
    holds: bool | None
    """Whether the check holds, or `None` if it could not be made."""
    off: str = ""
    """By how much the check fails, as text."""
    spread: tuple[float, float] | None = None
    """The least and the greatest of our runs, where they judge instead of the tolerance."""
    repetitions: int = 0
    asks: Literal["winner", "ratio", "value"] = "value"
    """Whether the check is only about which of two systems is ahead, about a ratio or trend, or about a value."""
    same_winner: bool | None = None
    """Whether the same of two systems is ahead as in the work. `None` if the check names no winner."""
    comparable: bool = True
    """False for a CPU time, which depends on the language. A ratio of two of our CPU times is comparable."""


class ComparedRow(msgspec.Struct, frozen=True):
    """One published value, with its comparison to ours."""

    id: str
    document: str
    where: str
    system: str
    metric: str
    expected: str
    """The published value, as the references have it."""
    measured: float | str | None
    """Of the check that decides: the first that does not hold, or else the first."""
    interval: tuple[float, float] | None
    verdict: Verdict
    reason: str
    experiment: str | None
    tolerance: str
    checks: tuple[Checked, ...] = ()
    repetitions: int = 0
    outcome: str = "not tried"
    """The verdict for people, one of `OUTCOMES`: a difference that has an explanation is still a difference."""
    guess: bool = False
    """Whether nothing has tested the reason for a difference."""
    tested: str = ""
    """What has tested it."""
    older: str = ""
    """See `Summary.older`."""
    kind: str = MEASUREMENT
    """See `Reference.kind`."""
    timed: bool = False
    """Whether the work has measured a CPU time. Ours are those of Python, so such rows are counted apart."""
    base_outcome: str = ""
    """The outcome in the experiment that this row's experiment `extends`, if that was compared too."""
    cause_checks: tuple[Checked, ...] = ()
    """See `ExperimentAnswer.cause_checks`."""

    @property
    def decides(self) -> Checked | None:
        """The first check that does not hold, or else the first."""
        return min(self.checks, key=lambda check: bool(check.holds), default=None)

    @property
    def is_judged(self) -> bool:
        """Whether the row has checks, and they compare like with like."""
        return bool(self.checks) and self.outcome != NOT_COMPARABLE

    @property
    def account(self) -> str:
        """The reason, and how far it can be trusted."""
        if self.guess:
            return f"A guess, not tested: {self.reason}"
        return f"{self.reason} Tested by: {self.tested}." if self.tested else self.reason


class PaperComparison(msgspec.Struct, frozen=True):
    """All rows, and how many there are of each verdict."""

    rows: tuple[ComparedRow, ...]
    summary: dict[str, int]

    @property
    def outcomes(self) -> dict[str, int]:
        """The number of rows with each outcome."""
        return {outcome: sum(row.outcome == outcome for row in self.rows) for outcome in OUTCOMES}

    @property
    def agreement(self) -> str:
        """A line that counts measurements apart from formulas, whose agreement says much less."""
        measurements = [row for row in self.rows if row.is_judged and row.kind == MEASUREMENT]
        simulated = [row for row in measurements if not row.timed]
        timed = [row.outcome for row in measurements if row.timed]
        formulas = [row.outcome for row in self.rows if row.is_judged and row.kind == FORMULA]
        agreeing = [row for row in simulated if row.outcome == "agree"]
        of_one_run = sum(row.repetitions == 1 for row in agreeing)
        sentences = [
            f"We match {len(agreeing)} of {len(simulated)} published measurements.",
            f"For {of_one_run} of these matches we made only one run.",
        ]
        if any(row.base_outcome for row in simulated):
            on_base = sum((row.base_outcome or row.outcome) == "agree" for row in simulated)
            sentences.append(f"Without the file of delays that we chose, we match {on_base}.")
        if timed:
            sentences.append(
                f"We match {timed.count('agree')} of {len(timed)} comparisons of CPU time, "
                "ours in Python and theirs in Erlang."
            )
        sentences.append(f"We match {formulas.count('agree')} of {len(formulas)} formulas and worked examples.")
        return " ".join(sentences)


def compare(
    experiments: Mapping[str, Experiment], summaries: Mapping[str, Summary], *, everything: bool
) -> PaperComparison:
    """The rows that these experiments answer, in the order of the references; with `everything`, all rows.

    One experiment decides each row. One that `extends` another takes the other's place, if it has results.
    """
    answered: dict[str, ComparedRow] = {}
    for name, experiment in sorted(experiments.items(), key=lambda named: bool(named[1].extends)):
        for answer in (answer for answer in experiment.answers if not answer.source):
            found = row(answer.reference, answer, name, summaries.get(name))
            base = answered.get(answer.id) if experiment.extends else None
            if base is None or base.verdict == "unanswered":
                answered[answer.id] = found
            elif found.verdict != "unanswered":
                answered[answer.id] = msgspec.structs.replace(found, base_outcome=base.outcome)
    rows = [
        answered.get(reference.id) or _row(reference, "unanswered", NO_ANSWER)
        for reference in references().values()
        if everything or reference.id in answered
    ]
    for name, experiment in experiments.items():
        rows += [row(each.reference, each, name, summaries.get(name)) for each in experiment.answers if each.source]
    return PaperComparison(tuple(rows), {verdict: sum(row.verdict == verdict for row in rows) for verdict in VERDICTS})


def row(reference: Reference, answer: ExperimentAnswer, name: str, summary: Summary | None) -> ComparedRow:
    """Return the verdict on one reference value."""
    if not answer.checks:
        found = _row(reference, "explained", answer.explained, name)
        return msgspec.structs.replace(found, outcome=MISTAKE if answer.mistake else NOT_COMPARABLE)
    if summary is None:
        return _row(reference, "unanswered", f"no results of it yet: run `causalcast lab run {name}`", name)
    try:
        checks = tuple(_checked(check, answer, summary) for check in answer.checks)
        cause_checks = tuple(_checked(check, answer, summary) for check in answer.cause_checks)
    except NotMeasuredError as error:
        return _row(reference, "unanswered", str(error), name)
    failed = [check for check in checks if not check.holds]
    decides = failed[0] if failed else checks[0]
    if answer.not_comparable:
        reason = f"{answer.not_comparable} {answer.explained}"
        found = _row(reference, "explained", reason, name, decides, checks, decides.repetitions)
        return msgspec.structs.replace(
            found, outcome=NOT_COMPARABLE, tested=answer.tested, older=summary.older, cause_checks=cause_checks
        )
    verdict: Verdict = "met" if not failed else "explained" if answer.explained else "missed"
    reason = "" if not failed else answer.explained or "; ".join(check.off for check in failed)
    explained = verdict == "explained"
    tested = answer.tested
    if cause_checks:
        tested = "runs without that cause, which agree" if all(check.holds for check in cause_checks) else ""
    return msgspec.structs.replace(
        _row(reference, verdict, reason, name, decides, checks, decides.repetitions),
        outcome="agree" if not failed else MISTAKE if answer.mistake else "differ",
        guess=explained and not (tested or answer.mistake),
        tested=tested if explained else "",
        older=summary.older,
        timed=reference.kind == MEASUREMENT and any(map(_is_cpu_time, answer.checks)),
        cause_checks=cause_checks if explained else (),
    )


def _row(
    reference: Reference,
    verdict: Verdict,
    reason: str,
    experiment: str | None = None,
    decides: Checked | None = None,
    checks: Sequence[Checked] = (),
    repetitions: int = 0,
) -> ComparedRow:
    return ComparedRow(
        reference.id,
        reference.document,
        reference.where,
        reference.system,
        reference.metric,
        reference.expected,
        decides.measured if decides is not None else None,
        decides.interval if decides is not None else None,
        verdict,
        " ".join(reason.split()),
        experiment,
        decides.tolerance if decides is not None else reference.tolerance,
        tuple(checks),
        repetitions,
        kind=reference.kind,
    )


def _is_cpu_time(check: Check) -> bool:
    return check.metric.endswith("cpu_ns") and check.statistic != "count"


def _checked(check: Check, answer: ExperimentAnswer, summary: Summary) -> Checked:
    """Return the outcome of a check, and the question that it answers.

    "26 % less than SRPT" gives a ratio and names a winner, so 10 % less has the same winner and fails on the ratio.
    """
    found = _judged(check, answer, summary)
    is_ratio = check.over is not None and check.relation != "difference"
    if _is_cpu_time(check) and not is_ratio:
        found = msgspec.structs.replace(found, comparable=False)
    is_trend = check.fold in {"spread", "rise", "fall"}
    if check.over is None and not is_trend:
        return found
    is_between_systems = check.over is not None and not SYSTEM_PARAMETERS.isdisjoint(check.over.where)
    if is_trend or not is_between_systems or not isinstance(found.measured, float) or isinstance(found.expected, str):
        return msgspec.structs.replace(found, asks="ratio")
    tie = check.scale if check.relation == "ratio" else 0
    low, high = band(found.tolerance, None) if found.expected is None else (found.expected, found.expected)
    same_winner = None
    if low >= tie and high > tie:
        same_winner = found.measured > tie
    elif high <= tie and low < tie:
        same_winner = found.measured < tie
    only_names_winner = tie in {low, high} and isinf(high - low)
    if only_names_winner:
        return msgspec.structs.replace(found, asks="winner", same_winner=found.holds)
    return msgspec.structs.replace(found, asks="ratio", same_winner=same_winner)


def _judged(check: Check, answer: ExperimentAnswer, summary: Summary) -> Checked:
    expected = expected_of(check, answer)
    tolerance = tolerance_of(check, answer)
    found = estimate(check, summary)
    says = check.says or _described(check)
    runs = len(found.each)
    is_judged_by_spread = answer.one_run and runs >= SPREAD_RUNS
    if is_judged_by_spread and isinstance(expected, int | float) and found.interval is not None:
        low = min(map(float, found.each))
        high = max(map(float, found.each))
        within = low <= expected <= high
        off = "" if within else f"{says}: our runs give {low:.4g} to {high:.4g}, not {expected:.4g}"
        allowed = f"the spread of {runs} runs"
        return Checked(says, expected, allowed, found.value, found.interval, within, off, (low, high), runs)
    holds = _holds(tolerance, expected, found)
    off = "" if holds else _off(says, tolerance, expected, found)
    is_beyond_chance = found.interval is not None and all(
        accepts(tolerance, expected, end) for end in found.interval or ()
    )
    if holds and check.significant and not is_beyond_chance:
        holds = False
        off = f"{says}: {found.value:.4g} may be chance, since its confidence interval is not within {tolerance}"
    return Checked(
        says,
        expected if needs_expected(tolerance) else None,
        tolerance,
        found.value,
        found.interval,
        holds,
        off,
        repetitions=runs,
    )


def _holds(tolerance: str, expected: float | str | None, found: Estimate) -> bool:
    """An exact value must come out for every seed, any other on average over the seeds."""
    if tolerance == "exact":
        return all(accepts(tolerance, expected, value) for value in found.each)
    return accepts(tolerance, expected, found.value)


def _off(what: str, tolerance: str, expected: float | str | None, found: Estimate) -> str:
    if isinstance(found.value, str) or isinstance(expected, str):
        return f"{what}: {found.value}, not {expected}"
    if expected is None or not needs_expected(tolerance):
        return f"{what}: {found.value:.4g}, not {tolerance}"
    by = found.value - expected
    share = f", {100 * by / expected:+.1f} %" if expected else ""
    return f"{what}: {found.value:.4g}, off by {by:+.4g}{share}; allowed: {tolerance}"


def _described(check: Check) -> str:
    name = check.metric if check.statistic == "value" else f"{check.statistic} of {check.metric}"
    return name if check.fold is None else f"{check.fold} of the {name}"
