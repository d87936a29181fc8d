"""Errors of the replicated data types."""

from causalcast.model import CausalcastError


class InvalidValueError(CausalcastError, TypeError, ValueError):
    """A value or a name that the data type cannot hold; nothing was changed."""


class WrongTypeError(CausalcastError, TypeError):
    """A name that holds a value of another data type; nothing was changed."""


class CopyError(CausalcastError, TypeError):
    """A write to a plain copy that nobody keeps, as in `replica["cart"]["tea"] = 5`; nothing was changed."""


class DeletedItemError(CausalcastError, LookupError):
    """A write to a map or text whose item is not in its sequence; nothing was changed."""


class BatchError(CausalcastError, RuntimeError):
    """A batch that gave up control, in which an inner batch failed, or that mixed in a held name; it was undone."""


class NotHeldError(CausalcastError, RuntimeError):
    """A top-level name that only its holders keep, at a replica that does not hold it; nothing was changed."""


class TokenError(CausalcastError, ValueError):
    """A token that is damaged or belongs to another group."""


class FormatError(CausalcastError, ValueError):
    """A state or a batch that is damaged or of another version; none of it was applied."""


class VersionError(FormatError):
    """A state or a batch in a format that this release does not read."""

    def __init__(self, subject: str, found: int, known: int) -> None:
        super().__init__(
            f"{subject} has format version {found}, but this release of causalcast reads up to version {known}; "
            "run the release that wrote it, or a later one"
        )


class HistoryError(CausalcastError, LookupError):
    """A clone, or a version of a text, that needs batches which this replica does not have."""
