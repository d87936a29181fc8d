"""`Project` says where the code under test lies, and starts pytest on a copy of it."""

import hashlib
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

import msgspec

from chaos.planting import environment_with


class Project(NamedTuple):
    """The code under test."""

    root: Path
    """The directory in which pytest runs."""
    package: Path
    state: Path
    """The directory that keeps surveys and verdicts, so that a command can resume."""

    def pytest(self, copy: Path, *arguments: str) -> list[str]:
        """Return the command line of pytest with `plugins`. Its temporary files lie beside a `copy` of the package."""
        plugins = "-p", "no:cacheprovider", "-p", "chaos.mutants.plugins"
        return [sys.executable, "-m", "pytest", *plugins, f"--basetemp={copy / 'tmp'}", "--tb=no", *arguments]

    def copy_to(self, directory: Path) -> dict[str, str]:
        """Copy the package, and return the environment in which Python imports that copy, as plain Python."""
        shutil.copytree(self.package, directory / self.package.name, ignore=shutil.ignore_patterns("*.so"))
        environment = environment_with(directory)
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # each child process would compile the package again
        return environment


def digest_of(value: object) -> str:
    """Return a short digest of anything that JSON can hold."""
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:16]
