"""Redis 8.0's own tests against a fresh site for each unit: `python -m conformance.redis_suite [UNIT ...]`.

They come from Debian 13's source package into build/conformance, and need `tclsh`. Debian has no Redis 7.4, the version
that the store answers as, and 8.0 is the next one.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from harness.ports import free_port
from harness.store_sites import Cluster

FOLDER: Final = Path("build/conformance").resolve()
UNITS: Final = (
    *("geo", "scripting", "sort", "scan", "hyperloglog", "bitops"),
    *(
        f"type/{name}"
        for name in ("zset", "string", "list", "list-3", "set", "stream", "hash", "stream-cgroups", "incr")
    ),
    *("keyspace", "expire", "multi", "pubsub", "quit", "tracking", "functions", "bitfield", "pubsubshard"),
    "introspection",
)
"""The long ones come first, so that the workers end together."""
OPTIONS: Final = {
    "scripting": ("--set", "script-time-limit=10000"),  # some scripts compute for seconds
    "introspection": ("--set", "lua-time-limit=5000"),  # it sets this default again, which raises script-time-limit
}
"""The further options of a unit's site."""
WORKERS: Final = min(os.cpu_count() or 1, 4)
"""A unit keeps about one core busy, since the suite and its site take turns."""
SILENCE_LIMIT_S: Final = 300
"""The suite gives a unit up when no test has ended for so long."""
MAX_BASE_PORT: Final = 55_000
"""The suite also binds the port that lies 10,000 above its own."""


def skipped(file: str) -> list[str]:
    """The entries of a skip file, without the reasons above them."""
    return [line for line in Path(__file__).with_name(file).read_text().splitlines() if line and line[0] != "#"]


def fetch() -> Path:
    """The unpacked source. apt works in a folder of its own, so the system's settings stay as they are."""
    if not list(FOLDER.glob("redis-8.0.*/")):
        (FOLDER / "lists/partial").mkdir(parents=True, exist_ok=True)
        archive = Path("/etc/apt/sources.list.d/debian.sources").read_text().strip().partition("\n\n")[0]
        sources = re.sub(r"(?m)^Suites:.*", "Suites: trixie", archive.replace("Types: deb\n", "Types: deb-src\n"))
        (FOLDER / "debian.sources").write_text(sources + "\n")
        places = {"Etc::SourceParts": FOLDER, "State::Lists": FOLDER / "lists", "Cache": FOLDER}
        apt = ["apt-get", "-qq", *(f"-oDir::{name}={path}" for name, path in places.items())]
        subprocess.run([*apt, "update"], check=True)
        # Only Redis's own archive is needed, so a mirror may lack Debian's patches.
        subprocess.run([*apt, "source", "--download-only", "redis"], check=False, cwd=FOLDER)
        if not (archives := list(FOLDER.glob("redis_8.0.*.orig.tar.gz"))):
            raise FileNotFoundError("apt has fetched no source of Redis 8.0; see its errors above")
        shutil.unpack_archive(archives[0], FOLDER)
    source = next(FOLDER.glob("redis-8.0.*/"))
    # The first part of this unit is marked as needing a server of the suite's own, and does not.
    unit = source / "tests/unit/pubsubshard.tcl"
    first, _, rest = unit.read_text().partition("\n")
    unit.write_text(f"{first.replace(' external:skip', '')}\n{rest}")
    return source


def run(source: Path, unit: str) -> Counter[str]:
    """Run one unit, print its counts and its failed tests, and return the counts. Its log is kept beside the source."""
    began = time.monotonic()
    log = FOLDER / f"{Path(unit).name}.log"
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(Path(folder), direct=True) as cluster,
        log.open("w") as output,
    ):
        site = cluster.add("judged", "--durability", "none", *OPTIONS.get(unit, ()))
        base_port = next(port for port in iter(free_port, None) if port <= MAX_BASE_PORT)
        line = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", str(site.port), "--durable"]
        # needs:repl also leaves out the tests that would point a server at another address.
        line += ["--single", f"unit/{unit}", "--tags", "-slow -needs:debug -needs:repl", "--ignore-encoding"]
        line += ["--ignore-digest", "--baseport", str(base_port), "--timeout", str(SILENCE_LIMIT_S)]
        line += [word for name in skipped("redis_suite.skip") for word in ("--skiptest", name)]
        done = subprocess.run(
            line, cwd=source, stdout=output, stderr=output, check=False, env=os.environ | {"TERM": "dumb"}
        )
        output.write(site.log.read_text())
    text = log.read_text(errors="replace")
    outcomes = Counter(re.findall(r"(?m)^\[(ok|err|skip)\]", text))
    outcomes["err"] = max(outcomes["err"], int(done.returncode != 0))
    counts = f"{outcomes['ok']:4} passed {outcomes['err']:3} failed {outcomes['skip']:3} skipped"
    failures = re.findall(r"(?m)^\[(?:err|exception|TIMEOUT)\].*", text)
    print(f"{unit:19} {counts} {time.monotonic() - began:4.0f} s", *failures, sep="\n  ", flush=True)
    return outcomes


def main() -> int:
    """Run the units; status 1 if a test fails that is not in the skip file."""
    source = fetch()
    with ProcessPoolExecutor(WORKERS) as workers:
        total = sum(workers.map(partial(run, source), sys.argv[1:] or UNITS), Counter[str]())
    print(f"{total['ok']} passed, {total['err']} failed, {total['skip']} skipped; logs are in {FOLDER}")
    return int(total["err"] > 0)


if __name__ == "__main__":
    sys.exit(main())
