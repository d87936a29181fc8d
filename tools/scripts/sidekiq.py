"""Install Debian's Sidekiq for `make conformance`, unless there is one. Without it, its test is skipped."""

from __future__ import annotations

import shutil
import sys

from install import apt_install

if __name__ == "__main__" and not (shutil.which("sidekiq") or apt_install("ruby-sidekiq")):
    print("Sidekiq could not be installed (apt install ruby-sidekiq), so its test is skipped.", file=sys.stderr)
