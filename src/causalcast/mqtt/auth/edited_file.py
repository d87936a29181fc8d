"""`EditedFile` follows a file of users or rules, so that a half-written version takes no rights from anybody.

A version is *complete* if it came by a rename, at SIGHUP, or after a rest. Until then it is a *draft*, of which only
additions count. For example, `mosquitto_passwd -c` leaves one user in the file, and a loop then adds the others again.
All users can log in throughout, a new one can as soon as its line is there, and an omitted one is removed at the end.

On Linux with a local disk, a draft also stays a draft while its writer has the file open, for at most `LONGEST_EDIT_S`.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from causalcast import SecretError
from causalcast.mqtt.auth.file_changes import FileChange, FileChanges

logger = logging.getLogger("causalcast")


REST_S: Final = 10
"""A draft is complete once it has not changed for so long. A damaged file is also read again at this interval."""
LONGEST_EDIT_S: Final = 600
"""The longest wait for a silent writer to close the file, and for a rest between writers that follow each other."""


class EditedFile[T]:
    """The content of one file, as far as it is in force."""

    def __init__(
        self,
        path: Path,
        read: Callable[[Path], bytes],
        parse: Callable[[bytes, T | None], T],
        extend: Callable[[T, T], T],
    ) -> None:
        """Read the file. Raises `SecretError`.

        `read` raises `SecretError`. `parse` gets the bytes and the earlier content, and raises `ValueError`. `extend`
        returns its first argument with the additions of a draft. All three run in a thread.
        """
        self._path = path
        self._parse = parse
        self._extend = extend
        self._read = read
        self._changes = FileChanges(path)
        self.content = self._parsed(read(path), None)
        self.complete = self.content
        """The content of the last complete version that was usable."""
        self.damage = ""
        """Why the last complete version was unusable, if no usable one has followed. `content` is then older."""
        self._is_unread = False
        self._is_declared_complete = False
        self._is_torn = False
        """Whether a writer has been at work since the last read began. A rename does not disturb a read."""
        self._first_change_at = math.inf
        self._last_change_at = math.inf
        """The times of the first and the last change since the last complete version."""

    def reload(self) -> None:
        """Take the file as complete, unless a writer is known to have it open."""
        if not self._path.is_fifo():  # a pipe can be read only once
            self._poll()
            self._is_declared_complete = True
            if self._changes.is_being_written:
                logger.warning("MQTT: does not reload %s yet, since a program is still writing it", self._path)

    def is_due(self) -> bool:
        """Return whether `refresh` has something to read."""
        self._poll()
        return self._is_complete() or (self._is_unread and not self._changes.is_being_written)

    def _poll(self) -> None:
        if (change := self._changes.take()) is None:
            return
        self._is_unread = True
        self._is_torn |= change is FileChange.IN_PLACE
        self._is_declared_complete = change is FileChange.REPLACED
        self._last_change_at = time.monotonic()
        self._first_change_at = min(self._first_change_at, self._last_change_at)

    def _is_complete(self) -> bool:
        now = time.monotonic()
        if self._changes.is_being_written:
            return now >= self._last_change_at + LONGEST_EDIT_S
        due_at = min(self._last_change_at + REST_S, self._first_change_at + LONGEST_EDIT_S)
        return self._is_declared_complete or now >= due_at

    async def refresh(self) -> None:
        """Take up a new version. Calls must not overlap. Raises `SecretError` if a complete version is damaged."""
        if not self.is_due():
            return
        is_complete = self._is_complete()
        self._is_unread = False
        self._is_declared_complete = False
        self._is_torn = False
        try:
            data = await asyncio.to_thread(self._read, self._path)
            self._poll()
            if self._is_torn:
                return
            if is_complete:
                self._first_change_at = math.inf
                self._last_change_at = math.inf
            self.content = await asyncio.to_thread(self._next_content, data, is_complete=is_complete)
        except SecretError as error:
            self._poll()
            if is_complete and not self._is_torn:
                self.damage = str(error)
                self._first_change_at = math.inf
                self._last_change_at = time.monotonic()  # its disk may have been at fault, so it is read again
                raise
        else:
            self.damage = ""
            if is_complete:
                self.complete = self.content
            logger.info("MQTT: has loaded %s%s", "" if is_complete else "the additions to ", self._path)

    def _next_content(self, data: bytes, *, is_complete: bool) -> T:
        content = self._parsed(data, self.content)
        return content if is_complete else self._extend(self.content, content)

    def _parsed(self, data: bytes, earlier: T | None) -> T:
        try:
            return self._parse(data, earlier)
        except ValueError as error:
            raise SecretError(f"{self._path}: {error}") from None
