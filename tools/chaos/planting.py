"""This module plants a fault in a copy of the product, and runs a simulator on that copy."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec

import causalcast
from harness.processes import ROOT, RunError

PRODUCT: Final = Path(causalcast.__file__).parent


class Edit(Protocol):
    """One fault: in `file`, the text `wrong` takes the place of `right`."""

    @property
    def name(self) -> str: ...
    @property
    def file(self) -> str: ...
    @property
    def right(self) -> str: ...
    @property
    def wrong(self) -> str: ...


def plant(planted: Edit, folder: Path) -> None:
    """Put a copy of the product with the fault into `folder`. Raises `LookupError` if the product has changed there."""
    source = (PRODUCT / planted.file).read_text()
    if source.count(planted.right) != 1:
        raise LookupError(f"{planted.name}: {planted.file} does not have {planted.right!r} once; renew the fault")
    shutil.copytree(PRODUCT, folder / PRODUCT.name)
    (folder / PRODUCT.name / planted.file).write_text(source.replace(planted.right, planted.wrong))


def environment_with(product: Path) -> dict[str, str]:
    """Return the environment of a program that imports the package in `product`."""
    return os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (product, ROOT / "tools"))), "PYTHONHASHSEED": "0"}


def outcomes(product: Path, *arguments: object, module: str = "chaos.sites") -> list[dict[str, Any]]:
    """Run the simulator with the package in `product`. Raises `RunError` if it fails, and no run is the cause."""
    line = [sys.executable, "-m", module, "--json", "--workers=1", *map(str, arguments)]
    process = subprocess.run(line, cwd=ROOT, env=environment_with(product), capture_output=True, check=False)
    found = [msgspec.json.decode(each) for each in process.stdout.splitlines()]
    if process.returncode and not any(each["failures"] for each in found):
        raise RunError(f"the simulator has ended with status {process.returncode}: {process.stderr[-500:]!r}")
    return found
