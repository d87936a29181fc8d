"""A clock of 4 GiB, made in blocks on a standalone cluster of two workers, against the same in one piece.

    python -m benchmarks.audit_blocks

The driver's memory is the peak resident size of its Python process plus that of its JVM. The run in one piece needs
10 GiB of memory, the blocks 5 GiB of disk.
"""

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

import pyarrow.parquet as pq

from benchmarks.audit_traces import write_relay
from benchmarks.report import Case, write
from benchmarks.spark_cluster import cluster
from causalcast.audit import run_audit
from causalcast.audit.broadcasts.causality import blocks
from causalcast.spark.session import spark_session

SENDERS: Final = 1024
EACH: Final = 1024


def peak_mib(process: int | str) -> float:
    return int(Path(f"/proc/{process}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def drive(trace: str, out: str, master: str = "") -> None:
    """Audit on the cluster, or without a master in one piece; print the driver's memory."""
    if not master:
        blocks.LARGE = sys.maxsize  # type: ignore[misc]
        run_audit(trace, out=out, engine="local")
        print(peak_mib("self"))
        return
    with spark_session(master) as session:
        run_audit(trace, out=out, progress=lambda step: print(step, file=sys.stderr))
        gateway: Any = session.sparkContext._gateway
        print(peak_mib("self") + peak_mib(gateway.proc.pid))


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="causalcast-bench-") as name:
        trace, spread, whole = (Path(name, each) for each in ("trace", "blocks", "whole"))
        trace.mkdir()
        write_relay(trace, SENDERS, EACH)
        command = [sys.executable, "-m", "benchmarks.audit_blocks", str(trace)]
        figures = {"clock_mib": 4 * SENDERS**2 * EACH / 2**20}
        with cluster(Path(name)) as (master, environment):
            figures["driver_mib"] = float(subprocess.check_output([*command, str(spread), master], env=environment))
        figures["one_piece_mib"] = float(subprocess.check_output([*command, str(whole)]))
        one, other = (
            ((out / "audit.json").read_text(), pq.read_table(out / "findings.parquet")) for out in (spread, whole)
        )
    if one != other:
        raise SystemExit("the findings differ")
    write("audit_blocks", [Case(f"{SENDERS:,} senders of {EACH:,} messages", figures | {"same_findings": len(one[1])})])


if __name__ == "__main__":
    if sys.argv[1:]:
        drive(*sys.argv[1:])
    else:
        main()
