"""The two lists of the short run. An entry is `FILE::FUNCTION`, and a test that is in neither list counts as quick."""

import functools
import re
from pathlib import Path

SLOW = Path("tests/selection/slow.txt")
END_TO_END = Path("tests/selection/end_to_end.txt")
ALL_CASES = "[*]"
_DEFINITION = re.compile(r"^(?:def |async def |class )?([tT]est\w*)", re.MULTILINE)


def read(file):
    """Return the entries of a list."""
    lines = map(str.strip, file.read_text(encoding="utf-8").splitlines())
    return {line for line in lines if line and not line.startswith("#")}


def function_of(node_id):
    """Return pytest's name for a test without its case."""
    return node_id.partition("[")[0]


def functions_in(file):
    """Return the names of a file's tests. This reads the source, since a collection takes many seconds."""
    return _DEFINITION.findall(file.read_text(encoding="utf-8")) if file.is_file() else []


def stale(root, entries):
    """Return the entries that name no test."""
    tests_in = functools.cache(functions_in)

    def exists(entry):
        file, _, name = entry.partition("::")
        return name.partition("::")[0] in tests_in(root / file)

    return {entry for entry in entries if not exists(entry)}


def mistakes(root):
    """Return a text that names each stale entry and says what to do about it. It is empty if there is none."""
    lines = []
    if gone := stale(root, read(root / SLOW)):
        lines += [f"{SLOW} names tests that do not exist:", *(f"  {entry}" for entry in sorted(gone))]
        lines += [
            "If a test was renamed or moved, correct its line, or it will run in `make test`.",
            "Then run `make test-selection`, which removes the other lines and runs no test. Commit the file.",
        ]
    if gone := stale(root, {entry.removesuffix(ALL_CASES) for entry in read(root / END_TO_END)}):
        lines += [f"{END_TO_END} names tests that do not exist:", *(f"  {entry}" for entry in sorted(gone))]
        lines += ["Edit each line: give the test's new name, or name another test of the same part."]
    return "\n".join(lines)
