"""The interface by which a `SyncReplica` and its handles reach the event loop of their replica."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Protocol


class Runner(Protocol):
    """A runner carries calls to the event loop of a replica."""

    @property
    def is_open(self) -> bool:
        """Whether the replica runs in this process, and a call would neither open it nor be part of a batch."""

    def begin(self) -> None:
        """Have the replica open in the background."""

    def call[T](self, function: Callable[[], T], *, until_room: bool = True) -> T:
        """Run `function` on the replica's loop, and return once its writes are in the journal.

        If `until_room`, it is run again when there is room, after a `NoRoomError`.
        """

    def wait[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Await `work` on the replica's loop, and return its result."""

    def alone(self) -> AbstractContextManager[None]:
        """Let nothing but this thread's calls reach the replica during a block."""

    def close(self, finish: Callable[[], Awaitable[None]]) -> None:
        """End with `finish`, if the replica is open."""


@contextmanager
def blocking_batch(runner: Runner, batch: AbstractContextManager[None]) -> Iterator[None]:
    """Enter and leave `batch` on the loop of a runner that is `alone`, around a block of the caller's thread."""
    runner.call(batch.__enter__, until_room=False)
    try:
        yield
    except BaseException:
        error = RuntimeError("the block of the batch has raised")
        runner.call(lambda: batch.__exit__(RuntimeError, error, None), until_room=False)
        raise
    runner.call(lambda: batch.__exit__(None, None, None), until_room=False)
