"""Errors of the replicated data types."""

from causalcast.model import CausalcastError


class InvalidValueError(CausalcastError, TypeError, ValueError):
    """A value or a name that the data type cannot hold; nothing was changed."""


class WrongTypeError(CausalcastError, TypeError):
    """A name that holds a value of another data type; nothing was changed."""


class CopyError(CausalcastError, TypeError):
    """A write went to a temporary copy and would be lost, as in `replica["cart"]["tea"] = 5`.

    Nothing was changed. Write through a handle instead: `replica.map("cart")["tea"] = 5`.
    """


class DeletedItemError(CausalcastError, LookupError):
    """A write went to a map or text whose item is not in its sequence, as after a deletion. Nothing was changed."""


class BatchError(CausalcastError, RuntimeError):
    """A batch was rolled back: its block awaited, an inner batch failed, or it wrote a held name and another name."""


class NotHeldError(CausalcastError, RuntimeError):
    """A top-level name is kept only by its holders, and this replica is not a holder. Nothing was changed."""


class RecordError(CausalcastError, ValueError):
    """The record `key` does not fit its class in the `field`, which is empty for the whole. Nothing was changed."""

    def __init__(self, text: str, *, key: str = "", field: str = "") -> None:
        super().__init__(text)
        self.key = key
        self.field = field


class WriteError(CausalcastError, ConnectionError):
    """A follower's write has failed. If `delivered` is false, it was not made.

    Otherwise it was made once or never, and may still appear, even after a read that has not shown it.
    """

    def __init__(self, text: str, *, delivered: bool = True) -> None:
        super().__init__(text)
        self.delivered = delivered


class UnsupportedByFollowerError(CausalcastError, AttributeError):
    """A follower was asked for something that only a member can do, such as presence."""


class TokenError(CausalcastError, ValueError):
    """A token that is damaged or belongs to another group."""


class FormatError(CausalcastError, ValueError):
    """A state or a batch is damaged, or has another format version. No part of the data was applied."""


class VersionError(FormatError):
    """A state or a batch in a format that this release does not read."""

    def __init__(self, subject: str, found: int, known: int) -> None:
        super().__init__(
            f"{subject} has format version {found}, but this release of causalcast reads up to version {known}; "
            "run the release that wrote it, or a later one"
        )


class HistoryError(CausalcastError, LookupError):
    """A clone, or a version of a text, needs batches that this replica does not have."""
