"""redis-py's own tests against `redis-server` and a site, in both protocols: `python -m conformance.redis_py`.

The store must pass what Redis passes, but for the entries of redis_py.skip.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from conformance.redis_suite import FOLDER, skipped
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


def passed(source: Path, title: str, port: int, protocol: str) -> set[str]:
    """The tests that a server passes."""
    url, report = f"redis://127.0.0.1:{port}/0", FOLDER / f"redis-py-{title}-{protocol}.xml"
    line = [sys.executable, "-m", "pytest", *FILES, "-vv", "--tb=line", "--timeout=60", f"--junitxml={report}"]
    line += ["-m", "not onlycluster and not redismod and not ssl", "-k", f"not ({' or '.join(DIALLING_ELSEWHERE)})"]
    line += ["--redis-url", url, "--redis-mod-url", url, "--protocol", protocol]
    report.unlink(missing_ok=True)
    with report.with_suffix(".log").open("w") as log:
        subprocess.run(line, cwd=source, stdout=log, stderr=log, check=False)
    cases = ElementTree.parse(report).iter("testcase")
    return {f"{case.get('classname')}.{case.get('name')}" for case in cases if len(case) == 0}


def main() -> int:
    """Compare; status 1 if the store fails a test that it should pass."""
    source, excused, status = fetch(), skipped("redis_py.skip"), 0
    for protocol in sys.argv[1:] or ("2", "3"):
        with redis_server() as port:
            theirs = passed(source, "redis", port, protocol)
        with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), direct=True) as cluster:
            ours = passed(source, "store", cluster.add("judged", "--durability", "interval").port, protocol)
        failed = sorted(name for name in theirs - ours if not any(re.search(each, name) for each in excused))
        print(f"RESP{protocol}: Redis passes {len(theirs)}, the store {len(theirs & ours)} of these", end="; ")
        print(f"{len(failed)} failures are not in the skip file", *failed, sep="\n  ", flush=True)
        status |= bool(failed or not theirs)
    return status


if __name__ == "__main__":
    sys.exit(main())
