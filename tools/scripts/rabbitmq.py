"""Install Debian's RabbitMQ for `make conformance`, unless there is one. Without it, its tests are skipped."""

from __future__ import annotations

import sys
from pathlib import Path

from install import apt_install

SERVER = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")

if __name__ == "__main__" and not (SERVER.exists() or apt_install("rabbitmq-server")):
    print("RabbitMQ could not be installed (apt install rabbitmq-server), so its tests are skipped.", file=sys.stderr)
