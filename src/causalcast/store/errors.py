"""The errors of the store."""

from typing import Final

from causalcast import CausalcastError

SYNTAX: Final = "ERR syntax error"
WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"


class StoreError(CausalcastError):
    """A site cannot start or go on."""


class ReplyError(Exception):
    """An error reply to a client. Its text begins with the error code; each character stands for one byte."""

    counted = False
    """INFO has counted this error, or must not count it."""


class AbortError(ReplyError):
    """An error that rolls back the transaction or script around it, which Redis's own errors do not."""


MAX_STRING_BYTES: Final = 128 * 2**20
"""The size to which edits may grow a string. Only each edit must fit into a message, and the string into a reply."""


class TooLargeError(AbortError):
    """A write that does not fit into one message."""

    def __init__(self, limit: int) -> None:
        super().__init__(
            f"ERR string exceeds maximum allowed size: a command, transaction or script writes at most {limit} bytes"
        )


class ElsewhereError(AbortError):
    """A script has met a key of another home. Where a client has sent it, it is rolled back and goes there."""

    counted = True

    def __init__(self, key: bytes, home: str, *, is_closed: bool = False) -> None:
        if is_closed:
            text = f"LOADING the home of '{shown(key)}' is changing; nothing was written"
        else:
            text = f"CROSSHOME the home of '{shown(key)}' is {home}, and the script writes at another: split it"
        super().__init__(text)
        self.home = home


class StaleReadError(AbortError):
    """A script has read a key of the exact home without a barrier. It is rolled back, and runs again behind one."""

    counted = True

    def __init__(self) -> None:
        super().__init__("LOADING the script reads a key of the exact home that it does not name: pass it in KEYS")


class NotRunError(Exception):
    """A request for a home has not run, and never will. The text says why."""


class UnansweredError(Exception):
    """A request for a home was sent and may have run, but its answer has not come."""


class OverrunError(Exception):
    """A script has passed its allowance, and its request is rolled back for a trial. The text names the script."""


def shown(data: bytes) -> str:
    """Return a client's bytes for the text of an error, truncated as Redis truncates them."""
    return data[:128].decode("latin-1")


def wrong_arity(name: str) -> ReplyError:
    """Return the error for a command with too few or too many arguments."""
    return ReplyError(f"ERR wrong number of arguments for '{name}' command")
