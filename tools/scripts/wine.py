"""Run `tools/conformance/test_windows.py` on Python for Windows, under Wine. Arguments are passed on to pytest.

    .venv/bin/python tools/scripts/wine.py -k killed

Python comes from conda-forge. It and Wine's files are in a temporary folder. The exit status is pytest's, or 3 if a
program is missing or the set-up fails.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.processes import running
from install import PINS, PIP, ROOT

PYTHON = "3.14"
CONFORMANCE = Path("tools", "conformance")


def install(micromamba: str, prefix: Path) -> None:
    """Put Python for Windows into `prefix`, with this clone's causalcast and the libraries of the tests."""
    source = ["--platform", "win-64", "--override-channels", "--channel", "conda-forge"]
    subprocess.run(
        [micromamba, "create", "--yes", "--quiet", "--prefix", prefix, *source, f"python={PYTHON}"], check=True
    )
    # micromamba puts pip where Linux would have it, and Wine could take that folder for `Lib`.
    shutil.rmtree(prefix / "lib", ignore_errors=True)
    # This optional module of `platform` calls a function that Wine 8 lacks.
    (prefix / "DLLs" / "_wmi.pyd").unlink(missing_ok=True)
    target = [f"--target={prefix / 'Lib' / 'site-packages'}", "--platform=win_amd64", f"--python-version={PYTHON}"]
    options = ["--quiet", "--no-compile", "--only-binary=:all:", "--no-build-isolation", "--no-warn-conflicts"]
    wanted = [
        ".[channels,socketio]",
        f"--constraint={PINS}",
        f"--requirement={CONFORMANCE / 'requirements-windows.txt'}",
    ]
    subprocess.run([*PIP, "install", *target, *options, *wanted], cwd=ROOT, check=True)


def run_tests(prefix: Path, wine_folder: Path, arguments: list[str]) -> int:
    """Run pytest on the Python in `prefix`, and return its status. No process of `wine_folder` outlives the call."""
    environment = os.environ | {
        "WINEPREFIX": str(wine_folder),
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": "mscoree,mshtml=",  # or Wine offers to download .NET and a browser
        "WINEPATH": f"Z:{prefix / 'Library' / 'bin'}",  # for openssl
    }
    pytest = ["-m", "pytest", "-v", "-o", "addopts=", "-p", "no:cacheprovider", str(CONFORMANCE / "test_windows.py")]
    try:
        subprocess.run(["wine", "winecfg", "-v", "win10"], env=environment, stdin=subprocess.DEVNULL, check=True)
        line = ["wine", str(prefix / "python.exe"), *pytest, *arguments]
        # Under Wine, Python does not start if its output is a file of Linux, so that goes through a pipe.
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with running(line, cwd=ROOT, env=environment, **streams) as tests:
            for said in tests.stdout or ():
                print(said.decode(errors="replace").rstrip(), flush=True)
            return tests.wait()
    finally:
        for step in ("--kill", "--wait"):
            subprocess.run(["wineserver", step], env=environment, check=False)


def main() -> int:
    """Set up, run the tests, and remove all again."""
    if (micromamba := shutil.which("micromamba")) is None:
        print("micromamba is missing, which fetches Python for Windows. Install it, and try again.", file=sys.stderr)
        return 3
    with tempfile.TemporaryDirectory(prefix="causalcast-wine-") as folder:
        print(f"Installing Python {PYTHON} for Windows ...", file=sys.stderr)
        try:
            install(micromamba, Path(folder, "python"))
            return run_tests(Path(folder, "python"), Path(folder, "wine"), sys.argv[1:])
        except subprocess.CalledProcessError as error:
            print(f"The set-up has failed: {error}", file=sys.stderr)
            return 3


if __name__ == "__main__":
    sys.exit(main())
