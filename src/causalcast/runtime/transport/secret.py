"""This module keeps a member's shared secrets current with their file.

The secret only controls who connects. TLS protects the bytes that follow, and a cipher of our own would be a worse
one.
"""

from __future__ import annotations

import logging
import os
from typing import Final

from causalcast.runtime.limits import SECRET_LEAST_BYTES, SECRETS
from causalcast.secret_files import SecretError, Watch, read_private

logger = logging.getLogger("causalcast")

NONE: Final = b"none"
"""The line that admits members without a secret, while a running group takes one up."""


class Secrets:
    """The lines of a file. Two members that have one in common may connect."""

    def __init__(self, path: str | os.PathLike[str], name: str) -> None:
        """`name` is the member's, for the log. Raises `SecretError`."""
        self._path = os.fspath(path)
        self._name = name
        self._watch = Watch(path)
        self._lines = self._read()

    def current(self) -> frozenset[bytes]:
        """Return the lines as they are now. A changed file that cannot be used leaves the earlier ones in force."""
        if self._watch.changed():
            try:
                before = self._lines
                self._lines = self._read()
            except SecretError as error:
                logger.warning("%s: keeps its earlier secrets: %s", self._name, error)
            else:
                if before != self._lines:
                    logger.info("%s: uses the changed secrets in %s", self._name, self._path)
        return self._lines

    def _read(self) -> frozenset[bytes]:
        lines = frozenset(filter(None, map(bytes.strip, read_private(self._path).splitlines())))
        if not lines or any(len(line) < SECRET_LEAST_BYTES for line in lines - {NONE}):
            raise SecretError(
                f"{self._path} must have a secret of at least {SECRET_LEAST_BYTES} bytes on each line; "
                "`openssl rand -hex 32` makes one"
            )
        if len(lines) > SECRETS:
            raise SecretError(f"{self._path} has more than {SECRETS} lines, and each is a secret of its own")
        return lines
