"""The causal contexts of a `tcb-dynamic` process: the immediate predecessors that its next dot will name.

The graph has dots of two kinds, messages and membership changes. A dot names its immediate predecessors of both kinds,
and a tag names those among messages. The two contexts differ only where a change lies between; while they are equal,
only one copy is stored.

Source: the variable ctxt of Younes 2023, algorithm 12. `speak` is its line 16, and `took_message` its line 25.
"""

from collections.abc import Iterable

from causalcast.model import RawDot


class Contexts:
    """A process's causal frontier: the consumed dots that precede no other consumed dot.

    It has at most one dot of each per-origin sequence (column).
    """

    __slots__ = ("dots", "seen")

    def __init__(self) -> None:
        self.dots: dict[str, int] = {}
        """The immediate predecessors of this process's next dot, as a counter for each per-origin sequence (column)."""
        self.seen: dict[str, int] | None = None
        """The immediate predecessors of the next message, counting only messages; `None` while equal to `dots`."""

    def of_dot(self) -> tuple[RawDot, ...]:
        """Return the immediate causal predecessors of this process's next dot, including membership changes."""
        return tuple(self.dots.items())

    def of_tag(self) -> tuple[RawDot, ...] | None:
        """Return the next dot's immediate predecessors, counting only messages; `None` if they equal `of_dot`."""
        return None if self.seen is None else tuple(self.seen.items())

    def speak(self, column: str, counter: int) -> tuple[tuple[RawDot, ...], tuple[RawDot, ...] | None]:
        """Return the predecessors of a new local message, with and without membership changes.

        The message then becomes the only entry of both causal contexts.
        """
        dots = self.dots
        if len(dots) == 1 and column in dots and self.seen is None:
            # In a burst, a message depends only on this process's previous message.
            last = dots[column]
            dots[column] = counter
            return ((column, last),), None
        before = tuple(dots.items()), None if self.seen is None else tuple(self.seen.items())
        self.dots = {column: counter}
        self.seen = None
        return before

    def emitted(self, column: str, counter: int) -> None:
        """Make a new local membership change the only predecessor of the next dot.

        The context for the application's tags, which counts only messages, stays unchanged.
        """
        self._keep_apart()
        self.dots = {column: counter}

    def took_message(
        self, origin: str, counter: int, of_tag: Iterable[RawDot], of_dot: Iterable[RawDot] | None
    ) -> None:
        """Replace the predecessors of a consumed message by that message, in the causal contexts of dots and of tags.

        `of_dot` is `None` if it equals `of_tag`.
        """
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
        """Add a dot without an application event to the causal context, in place of its predecessors `before`."""
        self._keep_apart()
        _move(self.dots, column, counter, before)

    def restore(self, of_dot: tuple[RawDot, ...], of_tag: tuple[RawDot, ...] | None) -> None:
        """Restore the next dot's predecessors, with and without membership changes, after a restart or a join."""
        self.dots = dict(of_dot)
        self.seen = None if of_tag is None else dict(of_tag)

    def _keep_apart(self) -> None:
        """Copy the next dot's predecessors before a membership change is added, since causal tags omit such changes."""
        if self.seen is None:
            self.seen = dict(self.dots)


def _move(context: dict[str, int], column: str, counter: int, before: Iterable[RawDot]) -> None:
    for name, count in before:
        if context.get(name) == count:
            del context[name]
    context[column] = counter
