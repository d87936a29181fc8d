"""The monitor of a queue on Spark: events for each second of CPU, beside the last release.

    python -m benchmarks.bench_monitor

Each release runs in a process of its own, in the local session that it starts itself. Every micro-batch gets one file
of JSON lines, and the first two files warm Spark up. CPU time is that of the JVM and of all Python processes.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.family_cpu import family_cpu
from benchmarks.queue_logs import MAPPING, lost_among, write_logs
from benchmarks.report import Case, write
from causalcast.audit import monitor_queue
from causalcast.spark.session import spark_session
from harness.releases import environment_of

FILES: Final = 12
LINES_IN_A_FILE: Final = 40_000
ORDERS: Final = ("none", "key")


def rates(folder: Path) -> dict[str, float]:
    """Return the events for each CPU second under each promise of order, with the causalcast that is imported."""
    events = FILES * LINES_IN_A_FILE
    write_logs(folder / "all", events, form="json")
    lines = [line for file in sorted(folder.glob("all/*")) for line in file.read_bytes().splitlines(keepends=True)]
    found = {}
    with family_cpu() as used, spark_session(None) as session:
        session.conf.set("spark.sql.shuffle.partitions", 2)
        for order in ORDERS:
            (logs := folder / order).mkdir()
            mapping = MAPPING | {"promise": {"order": order, "groups": ["mail", "pay"]}}
            findings = monitor_queue(session.readStream.text(str(logs)), mapping, grace=7)
            query = findings.writeStream.start(f"{logs}-found", "json", checkpointLocation=f"{logs}-checkpoint")
            spent = []
            for number in range(FILES):
                (folder / "next").write_bytes(b"".join(lines[number * LINES_IN_A_FILE :][:LINES_IN_A_FILE]))
                (folder / "next").rename(logs / f"{number}.log")
                query.processAllAvailable()
                spent.append(used())
            query.stop()
            lost = session.read.json(f"{logs}-found").where("kind = 'lost'").count()
            if lost < lost_among(events) - 3:  # those at both ends are not judged
                raise SystemExit(f"{lost_among(events)} messages were lost, and the monitor found {lost}")
            found[order] = (FILES - 2) * LINES_IN_A_FILE / (spent[-1] - spent[1])
    return found


def main() -> None:
    if sys.argv[1:] == ["--child"]:
        with tempfile.TemporaryDirectory(prefix="causalcast-bench-") as folder:
            print(json.dumps(rates(Path(folder))))
        return
    command = [sys.executable, "-m", "benchmarks.bench_monitor", "--child"]
    ours, last = (
        json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)
        for environment in (None, environment_of("0.2.0"))
    )
    columns = ("events_per_cpu_second", "last_release_events_per_cpu_second", "ratio_to_last_release")
    figures = {order: (ours[order], last[order], ours[order] / last[order]) for order in ORDERS}
    write(
        "queue_monitor", [Case(f"order: {order}", dict(zip(columns, figures[order], strict=True))) for order in ORDERS]
    )


if __name__ == "__main__":
    main()
