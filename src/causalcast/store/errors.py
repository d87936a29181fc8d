"""The errors of the store."""

from __future__ import annotations

from typing import Final

from causalcast import CausalcastError

SYNTAX: Final = "ERR syntax error"
WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"


class StoreError(CausalcastError):
    """A site cannot start or go on."""


class ReplyError(Exception):
    """An error reply to a client. Its text begins with the error code; each character stands for one byte."""

    counted = False


class AbortError(ReplyError):
    """An error that rolls back the transaction or script around it, which Redis's own errors do not."""


class TooLargeError(AbortError):
    """A write that does not fit into one message."""

    def __init__(self, limit: int) -> None:
        super().__init__(
            f"ERR string exceeds maximum allowed size: a command, transaction or script writes at most {limit} bytes"
        )


class OverrunError(Exception):
    """A script has passed its allowance, and its request is rolled back for a trial. The text names the script."""


def shown(data: bytes) -> str:
    """A client's bytes for the text of an error, cut as Redis cuts them."""
    return data[:128].decode("latin-1")


def wrong_arity(name: str) -> ReplyError:
    """The error for a command with too few or too many arguments."""
    return ReplyError(f"ERR wrong number of arguments for '{name}' command")
