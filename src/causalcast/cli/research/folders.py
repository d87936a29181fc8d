"""The check of an option that names a folder of this machine."""

import re
from pathlib import Path

import typer


def local_only(path: Path | None) -> Path | None:
    """Refuse a URI. As a path it would silently become a local folder with a name such as `s3a:`."""
    if path is not None and re.match(r"[A-Za-z][A-Za-z0-9+.-]+:/", str(path)):
        raise typer.BadParameter(f"{path.parts[0]}// is a URI, and this is written to a local directory only")
    return path
