"""Check for the programs that the tests need from the system, and name the command that installs the missing ones.

    .venv/bin/python tools/scripts/system_packages.py chromium redis nats

Only `CAUSALCAST_APT=1` lets this run apt-get, since Debian's packages also enable and start their servers. No other
part of the set-up changes the system. The exit status is 3 if a required program is missing. Standard library only.
"""

import os
import shutil
import subprocess
import sys
from typing import NamedTuple

SWITCH = "CAUSALCAST_APT"
BROWSERS = ("chromium", "chromium-browser", "google-chrome")


class SystemPackage(NamedTuple):
    """A piece of software, and its packages for apt and Homebrew."""

    title: str
    programs: tuple[tuple[str, ...], ...]
    """For each of its programs, the names or paths that it may have."""
    apt: str
    brew: str = ""
    is_required: bool = True

    def is_installed(self) -> bool:
        """Return whether each of its programs is there."""
        return all(any(map(shutil.which, names)) for names in self.programs)


PACKAGES = {
    "chromium": SystemPackage(
        "Chromium with chromedriver",
        (BROWSERS, ("chromedriver",)),
        apt="chromium chromium-driver",
        brew="chromium chromedriver",
    ),
    "redis": SystemPackage(
        "Redis", (("redis-server",), ("redis-cli",), ("redis-benchmark",)), apt="redis-server", brew="redis"
    ),
    "nats": SystemPackage("NATS", (("nats-server", "/usr/sbin/nats-server"),), apt="nats-server", brew="nats-server"),
    "rabbitmq": SystemPackage(
        "RabbitMQ", (("/usr/lib/rabbitmq/bin/rabbitmq-server",),), apt="rabbitmq-server", is_required=False
    ),
    "sidekiq": SystemPackage("Sidekiq", (("sidekiq",),), apt="ruby-sidekiq", is_required=False),
    "wine": SystemPackage("Wine", (("wine",), ("wineserver",)), apt="wine wine64"),
}


def may_install() -> bool:
    """Return whether the user has allowed changes to the system."""
    return os.environ.get(SWITCH) == "1"


def apt_install(packages: str) -> None:
    """Run apt-get if that is allowed: as root, or through sudo where that asks for no password."""
    apt = shutil.which("apt-get")
    if apt is None or not may_install():
        return
    root = [] if os.geteuid() == 0 else ["sudo", "-n"]
    print(f"Installing {packages} ...", file=sys.stderr)
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    try:
        for step in (["update"], ["install", "--yes", "--no-install-recommends", *packages.split()]):
            subprocess.run([*root, apt, "-qq", *step], env=environment, check=True, stdout=subprocess.DEVNULL)
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"The install has failed: {error}", file=sys.stderr)


def advice(apt: str, brew: str) -> str:
    """Return the lines that say how to install these packages."""
    lines = [f"  Debian: sudo apt-get install {apt}"]
    if brew:
        lines.append(f"  macOS:  brew install {brew}")
    if shutil.which("apt-get") and not may_install():
        lines.append(f"With {SWITCH}=1, make runs apt-get itself. Debian also starts the servers that it installs.")
    return "\n".join(lines)


def main() -> int:
    """Look for the packages that the command line names, install them if that is allowed, and look again."""
    missing = [PACKAGES[name] for name in sys.argv[1:] if not PACKAGES[name].is_installed()]
    if missing:
        apt_install(" ".join(each.apt for each in missing))
    missing = [each for each in missing if not each.is_installed()]
    if not missing:
        return 0
    must_stop = any(each.is_required for each in missing)
    consequence = "Install that, then run this again:" if must_stop else "Their tests are skipped. To run them:"
    apt = " ".join(each.apt for each in missing)
    brew = " ".join(each.brew for each in missing if each.brew)
    print(f"Missing: {', '.join(each.title for each in missing)}. {consequence}", file=sys.stderr)
    print(advice(apt, brew), file=sys.stderr)
    return 3 if must_stop else 0


if __name__ == "__main__":
    sys.exit(main())
