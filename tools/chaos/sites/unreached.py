"""Which lines of the store's engine and server, and of the host beneath them, does no seed reach?

`python -m chaos.sites.unreached 1-40` runs these seeds in plain Python under coverage.py, and prints its report.
"""

import argparse
import os
import sys
from typing import Final

from chaos.forking import fix_hash_seed
from chaos.lines import Lines

PARTS: Final = "store/engine/*", "store/server/*", "runtime/hosts/tcb/*"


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
    fix_hash_seed("chaos.sites.unreached")
    lines = Lines("lines-of-sites", PARTS)
    lines.clear()
    with lines.recording():
        from causalcast.testing.site import import_store  # noqa: PLC0415
        from chaos.sites.plan import draw  # noqa: PLC0415
        from chaos.sites.runner import run_each, simulate  # noqa: PLC0415

        import_store()
    for result in run_each(map(draw, range(int(first), int(last) + 1)), lines.recorded(simulate), options.workers):
        print(f"seed {result.plan.seed}: {'; '.join(sorted(result.kinds)) or 'ok'}", file=sys.stderr, flush=True)
    lines.report()
    return 0


if __name__ == "__main__":
    sys.exit(main())
