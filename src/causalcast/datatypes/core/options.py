"""The options of a replica, for type checkers and editors, and the checks of those that are not the group's."""

import inspect
import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal, TypeAlias, TypedDict

from causalcast.datatypes.core.values import checked_integer, checked_number, refusal
from causalcast.protocols import Stack
from causalcast.runtime import Durability, Tls
from causalcast.runtime.transport.compression import Compression
from causalcast.trace import TraceSink

Followers: TypeAlias = Literal["read", "write"] | None
"""What a member lets followers do."""

OWN_OPTIONS: Final = frozenset(
    {"apply", "load", "flush", "give_state", "take_state", "redeliver", "send_only", "merge", "stable", "echo"}
)
"""The arguments of `causalcast.open` that a replica gives itself, or cannot work with."""


class GroupOptions(TypedDict, total=False):
    """These arguments of `causalcast.open` are passed on by `open` and by `worker`."""

    stack: str | Stack | None
    group: str
    trace: str | os.PathLike[str] | TraceSink | None
    link_trace: str | os.PathLike[str] | None
    frame_limit: int
    tls: Tls | None
    secret_file: str | os.PathLike[str] | None
    secret: str | bytes | None
    compression: Compression
    keep_alive: float
    durability: Durability
    evict_after: float | None
    grace_period: float | None
    backlog_limit: int
    ack_delay: float | None
    pin_address: bool


def check_options(
    history: int, observe: object, durations: Iterable[float | None], followers: Followers, options: Mapping[str, Any]
) -> None:
    """Raise `TypeError` or `InvalidValueError` for an option that a replica cannot have."""
    if taken := sorted(OWN_OPTIONS & options.keys()):
        raise TypeError(f"a replica keeps its own state and consumes its own events; leave out {', '.join(taken)}")
    # `worker` has its own message for the last three.
    if unknown := sorted(options.keys() - {*GroupOptions.__optional_keys__, "name", "journal", "peers"}):
        known = ", ".join(sorted(GroupOptions.__optional_keys__))
        raise TypeError(f"a replica got an unexpected keyword argument {unknown[0]!r}; its group takes {known}")
    if checked_integer(history, "a number of batches") < 0:
        raise refusal(history, "a number of batches", "0 or more")
    for seconds in durations:
        check_seconds(0 if seconds is None else seconds)
    if followers not in (None, "read", "write"):
        raise refusal(followers, "the argument followers", '"read", "write" or None')
    if observe is not None:
        require_plain(observe)  # type: ignore[type-var]  # that is what it checks


def check_seconds(seconds: float) -> float:
    """Return `seconds`. Raises `InvalidValueError` unless it is a number of 0 or more."""
    if checked_number(seconds, "a number of seconds") < 0:
        raise refusal(seconds, "a number of seconds", "0 or more")
    return seconds


def require_plain[F: "Callable[..., object]"](function: F) -> F:
    """Return `function`. Raises `TypeError` if calling it would not run it."""
    if inspect.iscoroutinefunction(function) or not callable(function):
        raise TypeError(f"{function!r} is not a plain function; pass one that does not await")
    return function
