"""Make sure that the store's tests find the Redis they compare it with: the one that is here, else Debian's."""

from __future__ import annotations

import shutil
import sys

from install import apt_install

PROGRAMS = ("redis-server", "redis-cli", "redis-benchmark")


def main() -> int:
    """Look, install, look again."""
    if all(map(shutil.which, PROGRAMS)) or (apt_install("redis-server") and all(map(shutil.which, PROGRAMS))):
        return 0
    print(
        "No Redis could be installed. Install Redis 7.0 (apt install redis-server), then run this again.",
        file=sys.stderr,
    )
    return 3


if __name__ == "__main__":
    sys.exit(main())
