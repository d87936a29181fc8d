"""Reading files that contain secrets, and detecting that they were replaced.

The transport, the MQTT broker and the store read their keys and passwords through this module. No error message shows
the content of a file.
"""

import codecs
import os
import stat
import sys
from typing import Final

from causalcast.model import CausalcastError

SECRET_FILE_BYTES: Final = 16 * 2**20


class SecretError(CausalcastError, ValueError):
    """A secret is missing, or its file cannot be used. The message never shows the content of the file."""


def read_private(path: str | os.PathLike[str], *, is_secret: bool = True) -> bytes:
    """Return the content of a file that not all users can read, less a byte order mark. Raises `SecretError`.

    Unless it `is_secret`, its permissions do not matter. Nor do they on Windows, whose modes do not show them.
    """
    name = os.fspath(path)
    try:
        with open(name, "rb") as file:
            is_open_to_all = os.fstat(file.fileno()).st_mode & (stat.S_IROTH | stat.S_IWOTH)
            if is_secret and is_open_to_all and sys.platform != "win32":
                raise SecretError(f"{name} holds passwords and is open to all users: run `chmod 600 {name}`")
            data = file.read(SECRET_FILE_BYTES + 1)
    except OSError as error:
        raise SecretError(f"{name}: {error.strerror}") from None
    if len(data) > SECRET_FILE_BYTES:
        raise SecretError(f"{name} has more than {SECRET_FILE_BYTES:,} bytes: is it the right file?")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):  # as Windows PowerShell writes
        return data.decode("utf-16", "replace").encode()
    return data.removeprefix(codecs.BOM_UTF8)


class Watch:
    """A watch tells when files have changed, at the cost of a `stat` for each. Make it before they are read."""

    def __init__(self, *paths: str | os.PathLike[str]) -> None:
        self._paths = paths
        self._versions = self._stat()

    def changed(self) -> bool:
        """Whether one of them has changed since the last call. A pipe never does, since it can be read only once."""
        before = self._versions
        self._versions = self._stat()
        return before != self._versions

    def _stat(self) -> list[tuple[int, ...]]:
        try:
            files = [file for file in map(os.stat, self._paths) if stat.S_ISREG(file.st_mode)]
            # On Windows, `st_ctime_ns` is the time of the file's creation.
            return [(file.st_ino, file.st_ctime_ns, file.st_mtime_ns, file.st_size) for file in files]
        except OSError:
            return []
