"""redis-py's own tests against a site, in both protocols: `python -m conformance.redis_py [PROTOCOL ...]`.

The tests that the site does not pass are run again against Redis 7.4. The store must pass what that Redis passes, but
for the entries of redis_py.skip.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from conformance.redis_suite import FOLDER, WORKERS, skipped
from conformance.servers import program
from harness.store_sites import Cluster, redis_server

VERSION: Final = "8.1.0"
FILES: Final = [
    f"{folder}/test_{name}.py"
    for folder in ("tests", "tests/test_asyncio")
    for name in ("commands", "pipeline", "pubsub", "lock", "scripting")
]
DIALLING_ELSEWHERE: Final = ("test_client_setinfo", "test_sync", "test_psync", "test_replicaof", "RedisDown")
"""Never run: they use fixed ports, where somebody's real server may listen, or replication."""


def fetch() -> Path:
    """The unpacked source package."""
    source = FOLDER / f"redis-{VERSION}"
    if not source.exists():
        pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", "redis", "-d", str(FOLDER)]
        subprocess.run([*pip, f"redis=={VERSION}"], check=True)
        shutil.unpack_archive(f"{source}.tar.gz", FOLDER)
    return source


def outcomes(source: Path, tests: list[str], title: str, port: int, protocol: str) -> dict[str, bool]:
    """Run files or tests against a server, and return by pytest's ID whether each test has passed.

    Raises `RuntimeError` if pytest has not reached its end.
    """
    url = f"redis://127.0.0.1:{port}/0"
    report = FOLDER / f"redis-py-{title}-{protocol}.xml"
    line = [sys.executable, "-m", "pytest", *tests, "-vv", "--tb=line", "--timeout=60", f"--junitxml={report}"]
    line += ["--disable-plugin-autoload", "-p", "asyncio", "-p", "timeout"]
    line += ["-m", "not onlycluster and not redismod and not ssl", "-k", f"not ({' or '.join(DIALLING_ELSEWHERE)})"]
    line += ["--redis-url", url, "--redis-mod-url", url, "--protocol", protocol]
    with report.with_suffix(".log").open("w") as log:
        done = subprocess.run(line, cwd=source, stdout=log, stderr=log, check=False)
    if done.returncode not in {0, 1}:
        raise RuntimeError(f"pytest ended with status {done.returncode}; see {log.name}")
    found: dict[str, bool] = {}
    for case in ElementTree.parse(report).iter("testcase"):
        test = _id_of(case.attrib["classname"], case.attrib["name"])
        found[test] = found.get(test, True) and len(case) == 0
    return found


def _id_of(class_name: str, name: str) -> str:
    """Return pytest's ID of a test from the names in a report, where dots stand for both `/` and `::`."""
    for file in FILES:
        module = file.removesuffix(".py").replace("/", ".")
        if f"{class_name}.".startswith(f"{module}."):
            return "::".join([file, *class_name.removeprefix(module).split(".")[1:], name])
    raise ValueError(f"{class_name} is in none of the files that were run")


def compare(source: Path, redis_7_4: str, protocol: str) -> bool:
    """Print the counts for one protocol, and return whether the store passes all that it should."""
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), direct=True) as cluster:
        ours = outcomes(source, FILES, "store", cluster.add("judged", "--durability", "interval").port, protocol)
    open_tests = {test for test, has_passed in ours.items() if not has_passed}
    functions = sorted({test.partition("[")[0] for test in open_tests})
    with redis_server(program=redis_7_4) as port:
        theirs = outcomes(source, functions, "redis", port, protocol)
    lacking = sorted(filter(theirs.get, open_tests))
    excused = skipped("redis_py.skip")
    failed = [test for test in lacking if not any(re.search(each, test) for each in excused)]
    passed = sum(ours.values())
    counts = f"the store passes {passed} tests, and Redis 7.4 {len(lacking)} more"
    print(f"RESP{protocol}: {counts}; {len(failed)} of these are not in the skip file", *failed, sep="\n  ", flush=True)
    return passed > 0 and not failed


def main() -> int:
    """Compare; status 1 if the store fails a test that it should pass."""
    in_protocol = partial(compare, fetch(), program("redis-7-4"))
    with ProcessPoolExecutor(WORKERS) as workers:
        verdicts = list(workers.map(in_protocol, sys.argv[1:] or ("2", "3")))
    return int(not all(verdicts))


if __name__ == "__main__":
    sys.exit(main())
