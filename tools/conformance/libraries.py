"""The own test suites of nine libraries against an exact store: `python -m conformance.libraries [LIBRARY ...]`.

The clients use a site that is not the home. The exact store must pass every test, and take at most `MOST_TIMES` as long
as three plain sites. `library_suites` gives the reason for each test that is left out.

1. Each suite runs against the exact store and the plain sites at the same time, so that a busy machine slows both. The
   suites mostly sleep, so several run at once. One that is too slow among the others is measured again alone.
2. Then one suite at a time repeats the tests that have failed, and the report names each. Those that are `Suite.timed`
   get journals in memory.
3. Redis runs what still fails, which shows a wrong set-up, and what the suite has skipped, which it must skip too.
"""

import argparse
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, NamedTuple

from conformance.library_run import Outcome, archive, install, run
from conformance.library_suites import SUITES
from harness.processes import RunError

MOST_TIMES: Final = 3
AT_ONCE: Final = 3
TIMED_ATTEMPTS: Final = 3
"""One pause of the machine is enough to miss a bound of 10 ms."""


class Pair(NamedTuple):
    """The two runs of a whole suite."""

    exact: Outcome
    plain: Outcome

    @property
    def times(self) -> float:
        """How many times as long the exact store has taken. A test that plain sites fail counts for neither."""
        exact, plain = (each.seconds - sum(each.seconds_by_test[test] for test in self.plain.failed) for each in self)
        return exact / plain


def run_pair(name: str, expression: str) -> Pair:
    """Run a suite against the exact store and against plain sites, side by side."""
    archive(name)
    with ThreadPoolExecutor() as pool:
        pair = Pair(*pool.map(partial(run, name, expression=expression), Pair._fields))
    print(f"{name} has run", file=sys.stderr, flush=True)
    return pair


def repeat(name: str, failed: set[str]) -> dict[str, str]:
    """Repeat tests against the exact store. Returns those that pass now, each with a remark."""
    timed = {test for test in failed if any(re.search(pattern, test) for pattern in SUITES[name].timed)}
    passed: dict[str, str] = {}
    if others := failed - timed:
        again = run(name, "exact", tests=others, title="again")
        passed |= dict.fromkeys(again.passed, "passes at a second attempt")
    for _ in range(TIMED_ATTEMPTS):
        if late := timed - passed.keys():
            in_memory = run(name, "exact", tests=late, title="in-memory", in_memory=True)
            passed |= dict.fromkeys(in_memory.passed, "asserts a short time, and passes with journals in memory")
    return passed


def compare(name: str, failed: set[str], skipped: set[str]) -> dict[str, str]:
    """Run tests against Redis. Returns all but those that it skips too, each with a remark."""
    if not (failed or skipped):
        return {}
    on_redis = run(name, "redis", tests=failed | skipped)
    remarks = dict.fromkeys(skipped - on_redis.skipped, "FAILS: it is skipped, and Redis runs it")
    remarks |= dict.fromkeys(failed, "FAILS")
    return remarks | dict.fromkeys(failed & on_redis.failed, "FAILS, and on Redis too: mend the set-up")


def judge(name: str, pair: Pair, expression: str) -> bool:
    """Repeat what is needed, print the result, and return whether the exact store has passed."""
    if pair.times > MOST_TIMES:  # other suites may have slowed the rest of the longer run
        print(f"{name} has taken {pair.times:.1f} times as long as on plain sites, and runs again alone", flush=True)
        pair = run_pair(name, expression)
    exact = pair.exact
    late = repeat(name, exact.failed)
    failures = compare(name, exact.failed - late.keys(), exact.skipped)
    has_passed = bool(exact.passed) and not failures and pair.times <= MOST_TIMES
    print(
        f"{'ok' if has_passed else 'FAILED'}: {name}: {len(exact.passed)} tests pass at once, {len(late)} later, and "
        f"{len(failures)} fail; {exact.seconds:.0f} s, which is {pair.times:.1f} times as long as on plain sites",
        *(f"{test}: {remark}" for test, remark in sorted((late | failures).items())),
        sep="\n  ",
        flush=True,
    )
    return has_passed


def main() -> int:
    """Compare; status 1 if the exact store fails a test that it should pass, or is too slow."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="LIBRARY", default=list(SUITES), help=", ".join(SUITES))
    parser.add_argument("-k", default="", metavar="EXPRESSION", help="only these tests, as for pytest")
    parser.add_argument("--at-once", type=int, default=AT_ONCE, metavar="N", help="so many suites run at once")
    options = parser.parse_args()
    if unknown := set(options.names) - SUITES.keys():
        parser.error(f"there is no suite {min(unknown)}; there are {', '.join(SUITES)}")
    install()
    with ThreadPoolExecutor(options.at_once) as pool:
        pairs = {name: pool.submit(run_pair, name, options.k) for name in options.names}
    verdicts = []
    for name, pair in pairs.items():
        try:
            verdicts.append(judge(name, pair.result(), options.k))
        except RunError as error:
            print(f"FAILED: {error}", flush=True)
            verdicts.append(False)
    return int(not all(verdicts))


if __name__ == "__main__":
    sys.exit(main())
