"""This module keeps what a copy has left behind, and shows its progress."""

import time
from collections.abc import Callable
from typing import Final, TypeAlias

from causalcast.store.resp import quoted

DatabaseKey: TypeAlias = tuple[int, bytes]
"""A database of the source, and a key."""

PROGRESS_S: Final = 2.0
SHOWN_KEY_BYTES: Final = 128


class Report:
    """The problems of one copy. Each problem is said once, when it is found."""

    def __init__(self, say: Callable[[str], object], *, partial: bool = False) -> None:
        self.say = say
        self._partial = partial
        self.problems: dict[DatabaseKey | str, str] = {}
        self._next_progress = time.monotonic() + PROGRESS_S

    def record(self, subject: DatabaseKey | str, problem: str) -> None:
        """Record the present problem of a key or other subject; an empty one clears it."""
        if not problem:
            self.problems.pop(subject, None)
        elif self.problems.get(subject) != problem:
            self.problems[subject] = problem
            if not isinstance(subject, str):
                subject = quoted([subject[1][:SHOWN_KEY_BYTES]]) + f" (db {subject[0]})" * bool(subject[0])
            self.say(f"{subject} {problem}")

    def record_lacking(self, what: str, remedy: str) -> None:
        """Record keys that the source does not have. That is no problem for a copy that may be partial."""
        if self._partial:
            self.say(f"{what} are not in the copy")
        else:
            self.record(what, f"are not in the copy: {remedy}, or give --partial")

    def is_due(self) -> bool:
        """Return whether it is time to say how far the work is; then that is not so again for `PROGRESS_S`."""
        if due := (now := time.monotonic()) >= self._next_progress:
            self._next_progress = now + PROGRESS_S
        return due

    def progress(self, verb: str, count: int, total: int = 0) -> None:
        """Say how many keys are done, if that is due. `total` may be an estimate, or 0."""
        if self.is_due():
            self.say(f"{verb} {count:,}{f' of {total:,}' if count <= total else ''} keys")
