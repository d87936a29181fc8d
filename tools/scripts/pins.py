"""Renew constraints.txt, the versions that the gate installs: `make pins`. With `--keep`, only add what is new.

The file has the newest versions that suit every supported Python. It names no index.
"""

import subprocess
import sys
import tomllib

from install import BUILD_TOOLS, JAVA, PINS, ROOT

HEADER = "# Written by `make pins`; see RELEASING.md.\n"


def requirements() -> list[str]:
    """The requirements that pyproject.toml states, of all extras."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [each for extra in project["optional-dependencies"].values() for each in extra]
    return [*project["dependencies"], *(each for each in extras if not each.startswith("causalcast["))]


def main() -> int:
    """Resolve the list with uv."""
    python = (ROOT / ".python-version").read_text(encoding="utf-8").strip()
    command = [sys.executable, "-m", "uv", "pip", "compile", "-", "--quiet", "--no-header", "--no-annotate"]
    command += [f"--python-version={python}", "--universal", "--fork-strategy=fewest", "-o", str(PINS)]
    command += [] if "--keep" in sys.argv else ["--upgrade"]
    done = subprocess.run(command, input="\n".join([*requirements(), *BUILD_TOOLS, JAVA]), text=True, check=False)
    if not done.returncode:
        PINS.write_text(HEADER + PINS.read_text(encoding="utf-8"), encoding="utf-8")
    return done.returncode


if __name__ == "__main__":
    sys.exit(main())
