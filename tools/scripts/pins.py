"""Renew the two lists of versions that the gate installs: `make pins`. With `--keep`, only add what is new.

constraints.txt has the newest versions that suit every supported Python. constraints-oldest.txt has the oldest
that pyproject.toml allows of the libraries that users install. Neither names an index.
"""

from __future__ import annotations

import subprocess
import sys
import tomllib

from install import BUILD_TOOLS, JAVA, OLDEST, PINS, ROOT

DEVELOPERS_EXTRAS = ("dev", "docs")
HEADER = "# Written by `make pins`; see RELEASING.md.\n"


def requirements(*, for_developers: bool) -> list[str]:
    """The requirements that pyproject.toml states, of all extras or only of those for users."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    found = [*project["dependencies"]]
    for extra, wanted in project["optional-dependencies"].items():
        if for_developers or extra not in DEVELOPERS_EXTRAS:
            found += [each for each in wanted if not each.startswith("causalcast[")]
    return found


def main() -> int:
    """Resolve both lists with uv."""
    command = [sys.executable, "-m", "uv", "pip", "compile", "-", "--quiet", "--no-header", "--no-annotate"]
    command += ["--python-version=3.11", "--universal", "--fork-strategy=fewest"]
    everything = [*requirements(for_developers=True), *BUILD_TOOLS, JAVA]
    for file, wanted, options in (
        (PINS, everything, [] if "--keep" in sys.argv else ["--upgrade"]),
        (OLDEST, requirements(for_developers=False), ["--upgrade", "--resolution=lowest-direct"]),
    ):
        done = subprocess.run([*command, *options, "-o", file], input="\n".join(wanted), text=True, check=False)
        if done.returncode:
            return done.returncode
        file.write_text(HEADER + file.read_text(encoding="utf-8"), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
