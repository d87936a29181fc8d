"""This module chooses the mutants of paths or of a diff, and the tests that may notice them."""

import random
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from chaos.mutants.mutations import Mutant, mutants_of
from harness.processes import RunError

_OF_GROUPS: Final = "protocols", "runtime", "groups", "web"
TESTS_OF_PACKAGES: Final = {"protocols": _OF_GROUPS, "runtime": _OF_GROUPS, "store": ("store", "sites")}
"""The directories of `tests` for a package. Any other package has the directory of its own name."""


def of_paths(package: Path, paths: Iterable[Path]) -> list[Mutant]:
    """Return all mutants of files and directories. Raises `RunError` for a path that is no part of `package`."""
    files: set[Path] = set()
    for path in map(Path.resolve, paths):
        if not (path.exists() and path.is_relative_to(package)):
            raise RunError(f"{path} is no file or directory in {package}")
        files.update(path.rglob("*.py") if path.is_dir() else [path])
    return [
        mutant
        for file in sorted(files)
        for mutant in mutants_of(str(file.relative_to(package)), file.read_text(encoding="utf-8"))
    ]


def in_diff(package: Path, mutants: list[Mutant], revision: str) -> list[Mutant]:
    """Return the mutants in lines that have changed since `revision`. Raises `RunError` if git does not know that."""
    line = ["git", "diff", "--unified=0", "--relative", "--no-prefix", "--no-color", "--end-of-options", revision]
    done = subprocess.run(line, cwd=package, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RunError(f"git cannot compare the files with {revision!r}: {done.stderr.strip()}")
    changed: set[tuple[str, int]] = set()
    file = ""
    for name, first, count in re.findall(r"(?m)^(?:\+\+\+ (.*)|@@ \S+ \+(\d+)(?:,(\d+))? @@)", done.stdout):
        file = name or file
        changed.update((file, int(first) + offset) for offset in range(0 if name else int(count or 1)))
    return [each for each in mutants if any((each.file, number) in changed for number in each.lines)]


def drawn(mutants: list[Mutant], count: int, seed: int) -> list[Mutant]:
    """Draw `count` mutants. A rank depends only on the name and the seed, so most of a draw outlasts a change."""
    return sorted(mutants, key=lambda each: random.Random(f"{seed} {each.name}").random())[:count]


def usual_tests(mutants: list[Mutant]) -> list[str]:
    """Return the directories with the tests of the mutants' packages."""
    packages = {Path(each.file).parts[0].removesuffix(".py") for each in mutants}
    return sorted({f"tests/{name}" for package in packages for name in TESTS_OF_PACKAGES.get(package, [package])})
