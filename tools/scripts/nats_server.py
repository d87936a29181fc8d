"""Make sure that the audit's test on a real broker finds a NATS server: the one that is here, else Debian's."""

from __future__ import annotations

import shutil
import sys

from install import apt_install


def found() -> bool:
    """Look on the path, and where Debian puts it."""
    return bool(shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin"))


def main() -> int:
    """Look, install, look again."""
    if found() or (apt_install("nats-server") and found()):
        return 0
    print("No NATS could be installed. Install it (apt install nats-server), then run this again.", file=sys.stderr)
    return 3


if __name__ == "__main__":
    sys.exit(main())
