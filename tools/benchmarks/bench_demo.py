"""The table of `causalcast demo`, for the README. It needs an idle machine, since its latencies are wall times."""

import sys
import tempfile
from pathlib import Path

from benchmarks.report import Case, write
from causalcast.demo.run import figures_of, judge_and_measure
from causalcast.demo.stage import SYSTEMS, perform
from causalcast.demo.workload import TalkPlan


def main() -> None:
    """Run the demonstration, and report its table unless the machine was overloaded."""
    with tempfile.TemporaryDirectory() as folder:
        runs = perform(SYSTEMS, Path(folder), TalkPlan(), lambda system: print(system.title, flush=True))
        rows = figures_of(*judge_and_measure(runs, print))
    if overloaded := [row.title for row in rows if row.was_overloaded]:
        sys.exit(f"the members of {', '.join(overloaded)} waited for a core: run this again on an idle machine")
    cases = [
        Case(
            row.title,
            {
                "replies_early": row.replies_early,
                "median_ms": round(row.median_ms),
                "redundancy": round(row.redundancy, 1),
                "metadata_bytes": round(row.metadata_bytes),
            },
            row.verdict,
        )
        for row in rows
    ]
    write("demo", cases)


if __name__ == "__main__":
    main()
