"""Files that are written whole or not at all."""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.whole_files import replacing

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path


def write_lines(path: Path, lines: Iterable[bytes]) -> None:
    """Put a file with these lines in the place of `path`, and on the disk. Blocks, and raises `OSError`."""
    if path.exists() and not path.is_file():  # such as a pipe, which must not be replaced
        with path.open("wb") as file:
            file.writelines(line + b"\n" for line in lines)
        return
    with replacing(path.resolve()) as file:
        file.writelines(line + b"\n" for line in lines)
