"""The contexts of a process of `tcb-dynamic`: what its application has taken, in the form in which its next dot says
so.

The graph has dots of two kinds, messages and changes. A dot names its immediate predecessors of both kinds, and a tag
names those among messages. The two contexts differ only where a change lies between; while they are equal, one is kept.

Source: the variable ctxt of Younes 2023, algorithm 12. `speak` is its line 16, and `took_message` its line 25.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from causalcast.model import RawDot


class Contexts:
    """The taken dots that are in the past of no other taken dot. So each context has at most one dot of a column."""

    __slots__ = ("dots", "seen")

    def __init__(self) -> None:
        self.dots: dict[str, int] = {}
        """The context of the next dot, as a counter by column."""
        self.seen: dict[str, int] | None = None
        """The context of the next tag; `None` while that equals `dots`."""

    def of_dot(self) -> tuple[RawDot, ...]:
        """The immediate predecessors of a dot that is made now."""
        return tuple(self.dots.items())

    def of_tag(self) -> tuple[RawDot, ...] | None:
        """The immediate predecessors among messages; `None` if they equal `of_dot`."""
        return None if self.seen is None else tuple(self.seen.items())

    def speak(self, column: str, counter: int) -> tuple[tuple[RawDot, ...], tuple[RawDot, ...] | None]:
        """Return `of_dot` and `of_tag` for a new own message, which then becomes the whole of both contexts."""
        dots = self.dots
        if len(dots) == 1 and column in dots and self.seen is None:
            # In a burst a message follows only the previous own one.
            last = dots[column]
            dots[column] = counter
            return ((column, last),), None
        before = tuple(dots.items()), None if self.seen is None else tuple(self.seen.items())
        self.dots = {column: counter}
        self.seen = None
        return before

    def emitted(self, column: str, counter: int) -> None:
        """Make a new own change the whole context of the next dot. The context of the next tag stays."""
        self._keep_apart()
        self.dots = {column: counter}

    def took_message(
        self, origin: str, counter: int, of_tag: Iterable[RawDot], of_dot: Iterable[RawDot] | None
    ) -> None:
        """Replace the predecessors of a taken message by the message. `of_dot` is `None` if it equals `of_tag`."""
        if of_dot is not None:
            self._keep_apart()
        dots = self.dots
        for name, count in of_tag if of_dot is None else of_dot:
            if dots.get(name) == count:
                del dots[name]
        dots[origin] = counter
        if self.seen is not None:
            _move(self.seen, origin, counter, of_tag)
            if self.seen == dots:
                self.seen = None

    def took(self, column: str, counter: int, before: Iterable[RawDot]) -> None:
        """Replace the predecessors `before` by a dot that counts as taken, but that the application has not got."""
        self._keep_apart()
        _move(self.dots, column, counter, before)

    def restore(self, of_dot: tuple[RawDot, ...], of_tag: tuple[RawDot, ...] | None) -> None:
        """Continue with the contexts of a snapshot or of a contact."""
        self.dots = dict(of_dot)
        self.seen = None if of_tag is None else dict(of_tag)

    def _keep_apart(self) -> None:
        """Give the context of the tag its own copy, because only the context of the dot is about to change."""
        if self.seen is None:
            self.seen = dict(self.dots)


def _move(context: dict[str, int], column: str, counter: int, before: Iterable[RawDot]) -> None:
    for name, count in before:
        if context.get(name) == count:
            del context[name]
    context[column] = counter
