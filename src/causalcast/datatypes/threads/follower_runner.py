"""The runner of a blocking follower. Each call runs as a batch, and waits for a member if it has written."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from causalcast.datatypes.core.runner import Runner, blocking_batch
from causalcast.datatypes.documents.follower_document import Request
from causalcast.datatypes.followers.host import FollowerHost
from causalcast.datatypes.followers.writes import unanswered


class FollowerRunner:
    """A `Runner` around the one that reaches the follower's event loop."""

    def __init__(self, inner: Runner, host: FollowerHost) -> None:
        self.inner = inner
        self._host = host

    @property
    def is_open(self) -> bool:
        return self.inner.is_open

    def begin(self) -> None:
        self.inner.begin()

    def call[T](self, function: Callable[[], T], *, until_room: bool = True) -> T:
        result, request = self.inner.call(lambda: self._host.drafted(function), until_room=until_room)
        self._write(request)
        return result

    def wait[T](self, work: Callable[[], Awaitable[T]]) -> T:
        return self.inner.wait(work)

    def alone(self) -> AbstractContextManager[None]:
        return self.inner.alone()

    def close(self, finish: Callable[[], Awaitable[None]]) -> None:
        self.inner.close(finish)

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Run the block as one batch, and wait for a member once other threads can use the follower again."""
        with self.alone():
            document = self._host.document
            with blocking_batch(self.inner, document.drafting()):
                yield
            request = self.inner.call(document.take_request)
        self._write(request)

    def _write(self, request: Request | None) -> None:
        has_begun = False

        async def write_once() -> None:
            nonlocal has_begun
            if has_begun:  # a runner begins its work again if a fork has ended the event loop
                raise unanswered("the process has forked meanwhile")
            has_begun = True
            assert request is not None
            await self._host.write(request)

        if request is not None:
            self.inner.wait(write_once)
