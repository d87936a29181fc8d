"""The options by which a command reaches a running site as its client."""

from pathlib import Path
from typing import Annotated, Final, TypeAlias
from urllib.parse import quote

import typer

from causalcast.store.engine.access.acl import read_password

DEFAULT_PORT: Final = 6379

Port: TypeAlias = Annotated[int, typer.Option(min=1, max=65535, metavar="PORT", help="The site's port on loopback.")]
PasswordFile: TypeAlias = Annotated[
    Path | None, typer.Option(metavar="FILE", help="The password, unless a URL has it.")
]


def site_url(url: str, port: int, password_file: Path | None) -> str:
    """Return `url`, or else the URL of a port on loopback, with the file's password unless it has one."""
    url = url or f"redis://127.0.0.1:{port}"
    if password_file and "@" not in url:
        return url.replace("://", f"://:{quote(read_password(password_file), safe='')}@", 1)
    return url
