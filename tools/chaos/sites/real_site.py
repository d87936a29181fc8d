"""`causalcast` with the limits of a plan, and with a time of day that is ahead by the seconds in a file."""

import json
import sys
import time
from pathlib import Path

from causalcast.cli import main
from harness.limits import set_limits_by_path


def _skew_clock(file: Path) -> None:
    true_ns = time.time_ns

    def time_ns() -> int:
        return true_ns() + int(float(file.read_bytes()) * 1e9)

    time.time_ns = time_ns
    time.time = lambda: time_ns() / 1e9


if __name__ == "__main__":
    orders = json.loads(sys.argv.pop(1))
    _skew_clock(Path(orders["clock_file"]))
    set_limits_by_path(orders["limits"])
    main()
