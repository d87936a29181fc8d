"""The follower: a copy of a group's values in a process that is no member."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Final, NoReturn, Self, cast, override

from causalcast.datatypes.core.errors import BatchError, UnsupportedByFollowerError
from causalcast.datatypes.core.options import check_seconds
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.followers.host import FollowerHost
from causalcast.datatypes.hosting.termination import GRACE_S, entering
from causalcast.datatypes.replica import Replica
from causalcast.datatypes.replica_base import CurrentDocument, ReplicaBase
from causalcast.model import CausalcastError
from causalcast.runtime import Tls, member_name
from causalcast.runtime.api.opening import dialable
from causalcast.runtime.transport.secret import check_secret

RESUME_S: Final = 5.0
"""How long entering waits for a member if the follower has a copy already, as after a fork."""


def follow(
    addresses: str | Sequence[str],
    *,
    timeout: float | None = None,
    tls: Tls | None = None,
    secret_file: str | os.PathLike[str] | None = None,
    secret: str | bytes | None = None,
) -> Follower:
    """Return a follower of a group. Use it with `async with`, or give it to `SyncReplica`.

    Entering returns once a member has given it a copy of all values. Nothing is opened before entering, so the call may
    stand at the top of a module.

    Args:
        addresses: The `host:port` of one or more members that were opened with `followers=`. A host name may stand for
            several members.
        timeout: The seconds that entering may take.
        tls: The files for TLS. The certificate comes from the group's authority, and may name anybody.
        secret_file: A file with the group's secret.
        secret: The secret itself, in place of `secret_file`.

    Raises:
        JoinError: On entering, if all addresses refuse, as for a wrong secret or a member without `followers=`.
        TimeoutError: On entering, after `timeout`. The message says why each address did not serve.
        GroupClosedError: On entering, if it still waits 5 s after the program has caught SIGTERM or SIGINT.
    """
    given = list(dict.fromkeys(map(dialable, [addresses] if isinstance(addresses, str) else addresses)))
    if not given:
        raise ValueError('a follower needs the address of a member, such as "paris:7400"')
    check_seconds(timeout or 0)
    check_secret(secret_file, secret)
    return Follower(FollowerHost(given, tls, secret_file, secret), timeout)


class Follower(ReplicaBase):
    """A copy of all values but held names, which `follow` creates. It has the handles, changes and tokens of a replica.

    Reads never wait. Writes stand in `async with batch()`, and a member makes them. After a new copy, subscribers get
    one `Change` without edits that names every top-level value. A closed follower can be entered again.

    What only a member can do, such as `presence`, raises `UnsupportedByFollowerError`.

    A write waits 5 s for a member. If the follower's member is in a minority partition, the follower keeps reading and
    writing, and moves to a member of the majority. If it has seen writes that only a dead member has, it cannot write
    until that member is back or evicted. It fetches a new copy if it falls 32 MiB or 10,000 frames behind, if it has
    writes that the group has lost, or once all its addresses belong to a new group. It reads the old copy meanwhile.
    """

    _host: FollowerHost
    _grace_s = GRACE_S

    def __init__(self, host: FollowerHost, timeout: float | None) -> None:
        super().__init__(cast("Document", CurrentDocument(self)), ())
        self._host = host
        self._timeout = timeout

    @override
    def __repr__(self) -> str:
        return f"<{self._host.name}>"

    async def __aenter__(self) -> Self:
        host = self._host
        if host.is_running:
            raise RuntimeError(f"{self!r} is entered already; close it first")
        try:
            async with entering(host.name, self._timeout, self._grace_s, self._waiting):
                await host.start(RESUME_S)
        except BaseException:
            await host.stop(0)
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    if not TYPE_CHECKING:  # a type checker should refuse these names too

        def __getattr__(self, name: str) -> NoReturn:
            if name.startswith("_") or not hasattr(Replica, name):
                raise AttributeError(f"a follower has no attribute {name!r}")
            raise UnsupportedByFollowerError(f"a follower is no member, and has no `{name}`; use that at a replica")

    @property
    def age(self) -> float:
        """The seconds since the copy was last known to have all that a majority of the group's machines had.

        It stays below 10 while all is well. It grows while this follower or its member is partitioned, and is infinite
        until a member that reaches a majority has served. Any thread may read it.
        """
        return self._host.age_s

    @property
    def member(self) -> str:
        """The name of the member that serves this follower now; empty if none does. Any thread may read it."""
        return member_name(self._host.member)

    @property
    def held_elsewhere(self) -> frozenset[str]:
        """The top-level names that only their holders keep, and that this copy therefore lacks."""
        return frozenset(self._document.storage.reserved)

    def check_open(self) -> None:
        """Raise the failure that has ended this follower, or `GroupClosedError` if it is closed."""
        self._host.check_open()

    def why_not_ready(self) -> str:
        """Readiness check: return why this follower has had no member for 15 s or is not open, or else "".

        The call never waits or raises. To go on serving an old copy instead, check `age`.
        """
        host = self._host
        if host.copy is None:
            return f"not open: {host.failure or host.problem}"
        try:
            host.check_open()
        except CausalcastError as error:
            return str(error)
        return host.problem if host.is_disconnected else ""

    def batch(self) -> AbstractAsyncContextManager[None]:
        """Have a member make the writes of an `async with` block as one batch, after all that this follower has seen.

        The block runs on the copy, reads its own writes, and must not `await`. Its end waits until the batch is in the
        member's journal on disk, if it has one, and in this copy. Until then no other batch sees it, not even one of
        this process. A removal takes all that the member has by then.

        Raises `WriteError` after 20 s at most. Unless its `delivered` is false, the batch may have been made, once, and
        may still appear.

        A failed write cannot overwrite a later assignment. New items and positions get their ids at the member, so look
        them up after the batch.
        """
        return _AsyncOnly(self._batch())

    def token(self) -> str:
        """Return a session token as `Replica.token` does. It is never shortened: it grows with the recent writers."""
        self._require_no_batch("token")
        return str(self._document.timeline.token(self._host.group_id))

    async def close(self, timeout: float | None = None) -> None:
        """Wait up to `timeout` seconds (default 5) for the writes under way, and close. Values can still be read."""
        await self._host.stop(timeout)

    @asynccontextmanager
    async def _batch(self) -> AsyncIterator[None]:
        host = self._host
        document = host.document
        with document.drafting():
            awaited = host.loop.call_soon(document.interrupt)
            try:
                yield
            finally:
                awaited.cancel()
        if (request := document.take_request()) is not None:
            await host.write(request)

    @override
    def _require_no_batch(self, method: str) -> None:
        if self._document.in_writing_batch:  # each blocking call runs in a batch, since it might write
            super()._require_no_batch(method)

    def _waiting(self) -> str:
        return self._host.problem

    async def _suspend(self) -> None:
        """Close until the next entering, and keep the iterators."""
        await self._host.stop(None, keeps_iterators=True)

    def _is_needed(self) -> bool:
        """Return whether the program counts on this follower even while it makes no call."""
        return bool(self._host.feed.callbacks or self._host.feed.iterators)


class _AsyncOnly(AbstractAsyncContextManager[None]):
    """A batch that says what is wrong with a plain `with`."""

    def __init__(self, inner: AbstractAsyncContextManager[None]) -> None:
        self._inner = inner

    @override
    async def __aenter__(self) -> None:
        await self._inner.__aenter__()

    @override
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, where: TracebackType | None
    ) -> bool | None:
        return await self._inner.__aexit__(kind, error, where)

    def __enter__(self) -> NoReturn:
        raise BatchError("a follower must wait for its writes: write `async with follower.batch():`")

    def __exit__(self, *_: object) -> None:
        """Do nothing. Python looks for this method before it calls `__enter__`."""
