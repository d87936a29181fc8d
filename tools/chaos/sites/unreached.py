"""Which lines of the store's engine and server, and of the host beneath them, does no seed reach?

`python -m chaos.sites.unreached 1-40` runs these seeds in plain Python under coverage.py, and prints its report.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import coverage

import causalcast
from chaos.forking import fix_hash_seed

if TYPE_CHECKING:
    from chaos.sites.plan import Plan
    from chaos.sites.runner import Result

PARTS: Final = "store/engine", "store/server", "runtime/hosts/dynamic"
FOLDER: Final = Path("build/simulate/coverage").resolve()


def _measurement() -> coverage.Coverage:
    product = Path(causalcast.__file__).parent
    include = [f"{product / part}/*" for part in PARTS]
    measurement = coverage.Coverage(data_file=FOLDER / "lines", data_suffix=True, include=include, config_file=False)
    measurement.exclude("if TYPE_CHECKING:")
    return measurement


def _measured(plan: Plan) -> Result:
    from chaos.sites.runner import simulate  # noqa: PLC0415 - see `main`

    with (measurement := _measurement()).collect():
        result = simulate(plan)
    measurement.save()
    return result


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.sites.unreached", description=__doc__)
    parser.add_argument("seeds", nargs="?", default="1-40", metavar="FIRST-LAST")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="runs at a time")
    options = parser.parse_args()
    first, _, last = options.seeds.partition("-")
    if not (first.isdecimal() and last.isdecimal()):
        parser.error(f"{options.seeds!r} is no range of seeds, such as 1-40")
    os.environ["CAUSALCAST_PURE"] = "1"  # compiled modules cannot be traced
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir(parents=True)
    # The lines that run at import count too, so the product is imported only now.
    with (measurement := _measurement()).collect():
        from causalcast.testing.site import import_store  # noqa: PLC0415
        from chaos.sites.plan import draw  # noqa: PLC0415
        from chaos.sites.runner import run_each  # noqa: PLC0415

        import_store()
    fix_hash_seed("chaos.sites.unreached")
    measurement.save()
    for result in run_each(map(draw, range(int(first), int(last) + 1)), _measured, options.workers):
        print(f"seed {result.plan.seed}: {'; '.join(sorted(result.kinds)) or 'ok'}", file=sys.stderr, flush=True)
    measurement.combine()
    measurement.report(show_missing=True, skip_covered=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
