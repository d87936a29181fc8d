"""A replica for programs with threads and no event loop. Each call of a handle is carried out in the replica's thread.

The handles are made from the classes of the asynchronous ones, so a new type or method needs nothing here. Calls do not
run in the caller's thread under a lock: a signal handler that raises there, as gunicorn's do, could leave a batch half
stored. Only making a handle, which changes nothing, mostly stays in the caller's thread. So
`replica.map("cart").counter("tea").increment()` changes threads once, and each error still comes from its own call.
"""

import inspect
import os
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, MappingView
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import cache, partial, wraps
from typing import Any, Final, Self, cast, override

from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.options import check_seconds, require_plain
from causalcast.datatypes.core.runner import Runner, blocking_batch
from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.crdts.expiring import ExpiringMap
from causalcast.datatypes.crdts.map import SharedMap
from causalcast.datatypes.documents.changes import Change
from causalcast.datatypes.features.presence import Presence
from causalcast.datatypes.followers.follower import Follower
from causalcast.datatypes.records.mapping import Records
from causalcast.datatypes.recovery.lost import LostBatch
from causalcast.datatypes.replica import Replica
from causalcast.datatypes.threads.follower_runner import FollowerRunner
from causalcast.datatypes.threads.replica_thread import ReplicaThread
from causalcast.datatypes.threads.sync_group import BlockingGroup, call_while_opening, wait_while_opening
from causalcast.model import CausalcastError, GroupClosedError
from causalcast.runtime import Status

TIMEOUT_S: Final = 20.0
"""The default for how long a call waits for the replica to open, or for room. Gunicorn kills a worker after 30 s."""

_PLAIN: Final = frozenset({str, int, float, bool, bytes, type(None)})
_HANDLES: Final = Shared, Presence, ExpiringMap
_COLLECTED: Final = str, bytes, bytearray, memoryview, list, tuple, set, frozenset, range, Mapping, *_HANDLES
_NOT_FORWARDED: Final = frozenset({"__hash__", "__init__", "__repr__"})
_COPYING: Final = frozenset({"__getitem__", "get", "setdefault", "value"})
"""The reads whose result a program could change by mistake. Only the caller's own thread can notice that."""
_MAKING_HANDLES: Final = frozenset(
    {"cell", "counter", "flag", "grow_only_set", "map", "multi_value_register", "register", "sequence", "set"}
    | {"sorted_set", "text"}
)
"""The methods of `SharedMap` that only check a name and its type, and return a handle."""
_IN_PLACE: Final = frozenset({"__iadd__", "__iand__", "__imul__", "__ior__", "__isub__", "__ixor__"})
_ADVICE: Final = "write through a handle, or assign the whole changed value"


def _carried(runner: Runner, function: Callable[..., Any], arguments: Iterable[Any], named: Mapping[str, Any]) -> Any:
    positional = [_given(runner, each) for each in arguments]
    names = {name: _given(runner, each) for name, each in named.items()}
    return runner.call(lambda: _returned(runner, function(*positional, **names)))


def _given(runner: Runner, argument: Any) -> Any:
    """Return an argument as the replica's thread may use it.

    A lazy argument, such as a generator or a query of a database, is read in the caller's thread, and only once.
    """
    if type(argument) in _PLAIN:
        return argument
    if getattr(argument, "_runner", None) is runner:
        return argument._inner
    if isinstance(argument, _COLLECTED) or not isinstance(argument, Iterable):
        return argument
    is_like_a_dict = hasattr(argument, "keys")
    return dict(argument) if is_like_a_dict else list(argument)


def _returned(runner: Runner, result: Any) -> Any:
    """Make a result safe to use in another thread."""
    if type(result) in _PLAIN:
        return result
    if isinstance(result, _HANDLES):
        return _blocking_handle(runner, result)
    if isinstance(result, Iterator):
        return iter([_returned(runner, each) if isinstance(each, _HANDLES) else each for each in result])
    if isinstance(result, MappingView):
        return list(result)  # type: ignore[call-overload]  # every view is iterable
    return result


def _blocking_handle(runner: Runner, inner: Any) -> Any:
    kind: type = type(inner)
    handle = object.__new__(_blocking(kind))
    handle._runner = runner
    handle._inner = inner
    if isinstance(inner, Shared):
        handle._path = inner._path  # for a comparison with a handle of another replica
    return handle


class _Unchecked:
    """Stands for a document and its maps while a handle is made in the caller's thread. It admits every name."""

    def read(self, _: object) -> Self:
        return self

    def require(self, _: object) -> None:
        pass


_UNCHECKED: Final[Any] = _Unchecked()


def _making_handle(name: str, forwarded: Callable[..., Any]) -> Any:
    """Return the method `name` of a blocking map. It is `forwarded` only if it might raise."""
    make = getattr(SharedMap, name)

    @wraps(forwarded)
    def method(self: Any, *arguments: Any, **named: Any) -> Any:
        if self._runner.is_open:
            document = self._inner._document
            handle = make(SharedMap(_UNCHECKED, self._path), *arguments, **named)
            if document.surely_admits(handle._path):
                handle._document = document
                return _blocking_handle(self._runner, handle)
        return forwarded(self, *arguments, **named)

    return method


def _described(handle: Any) -> str:
    """Return the `repr` of a blocking handle. That never opens its replica, and then shows no value."""
    return str(handle._runner.call(handle._inner.__repr__) if handle._runner.is_open else repr(handle._inner))


def _forwarded(name: str, original: Any) -> Any:
    is_property = isinstance(original, property)

    @wraps(original.fget if is_property else original, updated=())
    def method(self: Any, *arguments: Any, **named: Any) -> Any:
        function = partial(getattr, self._inner, name) if is_property else getattr(self._inner, name)
        for default in (*arguments, *named.values()) if name == "setdefault" else ():
            check_use(default, _ADVICE, name)  # before it is assigned
        result = _carried(self._runner, function, arguments, named)
        if name in _COPYING and not (name == "get" and any(result is each for each in (*arguments, *named.values()))):
            check_use(result, _ADVICE, name)
        return self if name in _IN_PLACE else result

    return property(method) if is_property else method


def _forward[C: type](target: C, kind: type) -> C:
    """Give `target` the public methods and properties of `kind` that it does not define, as calls to `_inner`."""
    for name in dir(kind):
        member = inspect.getattr_static(kind, name)
        is_public = not name.startswith("_") or (name.endswith("__") and name not in _NOT_FORWARDED)
        is_method_or_property = inspect.isfunction(member) or isinstance(member, property)
        if is_public and is_method_or_property and name not in vars(target):
            method = _forwarded(name, member)
            makes_handle = issubclass(kind, SharedMap) and name in _MAKING_HANDLES
            setattr(target, name, _making_handle(name, method) if makes_handle else method)
    return target


@cache
def _blocking(kind: type) -> Any:
    members = {"__slots__": ("_inner", "_runner"), "__repr__": _described}
    return _forward(type(kind.__name__, (kind,), members), kind)


class SyncReplica(SharedMap):
    """A blocking wrapper for a replica that has not been entered: `SyncReplica(worker(...))`.

    Any thread may use the wrapper and its handles. The replica opens at its first use, in a thread of its own, and
    closes at the program's exit. Methods behave and raise as those of `Replica` do. But a write blocks under
    backpressure, and is in the journal when it returns. It raises `JournalError` if it was made and the journal cannot
    take it yet. Subscribers run in the replica's thread; they may read and write, and must not block.

    With a follower, any write blocks as the end of `Follower.batch` does, and subscribers cannot write.

    When the process forks, a worker or follower is closed first. The parent and the child each open it again at their
    next use. A replica of `open` has one name and one port, so it raises `RuntimeError` in the child.

    Args:
        replica: The result of `worker`, `open` or `follow`.
        timeout: The seconds that a call waits for the replica to open, or for backpressure to end. The call then raises
            `TimeoutError` or `NoRoomError`, and has changed nothing. Opening continues in the background.
    """

    def __init__(self, replica: Replica | Follower, *, timeout: float = TIMEOUT_S) -> None:
        if not isinstance(replica, Replica | Follower):
            raise TypeError(f"SyncReplica takes what datatypes.worker, open or follow returns, not {replica!r}")
        self._inner = cast("Replica", replica)  # a follower refuses by name what it lacks
        self._path = ()
        self._run_on(ReplicaThread(replica, check_seconds(timeout)))

    def _run_on(self, runner: Runner) -> None:
        inner: object = self._inner
        self._runner = FollowerRunner(runner, inner._host) if isinstance(inner, Follower) else runner

    @override
    def __repr__(self) -> str:
        return f"<SyncReplica of {self._inner!r}>"

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self, *, wait: bool = True) -> Self:
        """Open the replica now instead of at its first use. Without `wait` it opens in the background."""
        self._runner.begin()
        if wait:
            self._runner.call(lambda: None)
        return self

    def call[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run `function` once in the replica's thread, where `replica` may be used too. It must not block."""
        require_plain(function)
        return self._runner.call(lambda: function(*args, **kwargs), until_room=False)

    @property
    def replica(self) -> Replica:
        """The underlying replica. Use it only in subscribers and through `call`."""
        return self._inner

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Make the block atomic, as `Replica.batch` does. The member and other threads wait for it: keep it short."""
        runner = self._runner
        if isinstance(runner, FollowerRunner):
            with runner.batch():
                yield
        else:
            with runner.alone(), blocking_batch(runner, self._inner.batch()):
                yield

    def migrate[T](self, function: Callable[[], T], timeout: float | None = None) -> T:
        """See `Replica.migrate`. `function` runs in the replica's thread, so it must not block."""
        return self._runner.wait(lambda: self._inner.migrate(function, timeout))

    def submit[T](self, function: Callable[[], T]) -> Future[T]:
        """See `Replica.submit`. It waits for the replica to open, but not for `function`."""
        return self.call(self._inner.submit, function)

    def wait_for_room(self) -> None:
        """See `Replica.wait_for_room`."""
        self._runner.wait(self._inner.wait_for_room)

    def changes(self, path: str | Iterable[str] = (), *, utf16: bool = False, before: bool = False) -> Iterator[Change]:
        """See `Replica.changes`. The iterator blocks until the next change, so give it a thread of its own."""
        changes: AsyncIterator[Change] = self._carry(self._inner.changes, path, utf16=utf16, before=before)

        def next_change() -> Change | None:
            with suppress(GroupClosedError):
                return self._runner.wait(lambda: anext(changes, None))
            return None

        return iter(next_change, None)

    def presence(self, room: str = "") -> Presence:
        """See `Replica.presence`."""
        return self._carry(self._inner.presence, room)

    def expiring(self, name: str) -> ExpiringMap:
        """See `Replica.expiring`."""
        return self._carry(self._inner.expiring, name)

    def records[T](self, name: str, kind: type[T]) -> Records[T]:
        """See `Replica.records`. The block of `edit` runs in the caller's thread, and blocks nobody."""
        records = self.call(self._inner.records, name, kind)
        records._call = self._runner.call
        return records

    def token(self) -> str:
        """See `Replica.token`."""
        return self._carry(self._inner.token)

    def clone(self, at: str | None = None, *, without: Iterable[str] = (), since: str | None = None) -> dict[str, Any]:
        """See `Replica.clone`."""
        return self._carry(self._inner.clone, at, without=without, since=since)

    def subscribe(
        self,
        callback: Callable[[Change], object],
        path: str | Iterable[str] = (),
        *,
        utf16: bool = False,
        before: bool = False,
    ) -> Callable[[], None]:
        """See `Replica.subscribe`. To handle changes in another thread, pass the `put` of a `queue.SimpleQueue`."""
        return self._carry(self._inner.subscribe, callback, path, utf16=utf16, before=before)

    @property
    def lost(self) -> list[LostBatch]:
        """See `Replica.lost`."""
        return self.call(lambda: self._inner.lost)

    @property
    def differences(self) -> dict[str, list[tuple[str, ...]]]:
        """See `Replica.differences`."""
        return self.call(lambda: self._inner.differences)

    @property
    def held(self) -> frozenset[str]:
        """See `Replica.held`."""
        return self.call(lambda: self._inner.held)

    def hold(self, name: str, *, anew: bool = False) -> None:
        """See `Replica.hold`."""
        self._runner.wait(lambda: self._inner.hold(name, anew=anew))

    def drop(self, name: str, *, force: bool = False) -> None:
        """See `Replica.drop`."""
        self._runner.wait(lambda: self._inner.drop(name, force=force))

    def status(self) -> Status:
        """See `Replica.status`. It waits for the replica to open; `group.status()` does not."""
        return self.call(self._inner.status)

    @property
    def group(self) -> BlockingGroup:
        """See `Replica.group`. Its `status`, `found` and `resync` do not wait for the replica to open."""
        if isinstance(self._runner, FollowerRunner):
            return cast("BlockingGroup", self._inner.group)  # which raises
        return BlockingGroup(self._inner, self._runner)

    def why_not_ready(self) -> str:
        """See `Replica.why_not_ready`. It begins to open the replica, but does not wait for that."""
        try:
            return str(call_while_opening(self._runner, self._inner.why_not_ready))
        except (CausalcastError, OSError) as error:
            return f"not open: {error}"

    @property
    def age(self) -> float:
        """See `Follower.age`. A replica has no age. It does not wait for the follower to open."""
        self._runner.begin()
        return cast("Follower", self._inner).age

    @property
    def member(self) -> str:
        """See `Follower.member`."""
        return cast("Follower", self._inner).member

    def machines(self) -> dict[str, dict[str, bool]]:
        """See `Replica.machines`."""
        return self.call(self._inner.machines)

    def evict(self, name: str) -> None:
        """See `Replica.evict`."""
        self.call(self._inner.evict, name)

    def wait_for(self, token: str, timeout: float | None = None) -> None:
        """See `Replica.wait_for`."""
        self._runner.wait(lambda: self._inner.wait_for(token, timeout))

    def replicated(self, members: int = 1, timeout: float | None = None, *, machines: int = 0) -> None:
        """See `Replica.replicated`."""
        self._runner.wait(lambda: self._inner.replicated(members, timeout, machines=machines))

    def flush(self, timeout: float | None = None) -> None:
        """See `Replica.flush`."""
        self._runner.wait(lambda: self._inner.flush(timeout))

    def export(self, file: str | os.PathLike[str]) -> int:
        """See `Replica.export`."""
        return self._runner.wait(lambda: self._inner.export(file))

    def load(self, file: str | os.PathLike[str]) -> int:
        """See `Replica.load`."""
        return self._runner.wait(lambda: self._inner.load(file))

    def resync(self, name: str) -> None:
        """See `Replica.resync`."""
        wait_while_opening(self._runner, lambda: self._inner.resync(name))

    def close(self, timeout: float | None = None) -> None:
        """Close the replica and end its thread. Every later call raises `GroupClosedError`."""
        self._runner.close(lambda: self._inner.close(timeout))

    def wait_closed(self) -> None:
        """See `Replica.wait_closed`."""

        async def wait() -> None:
            await self._inner.wait_closed()
            self._inner._host.check_open()  # this raises, so the runner waits again if only a fork has closed it

        with suppress(GroupClosedError):
            self._runner.wait(wait)

    def prepare_leave(self, timeout: float | None = None) -> None:
        """See `Replica.prepare_leave`."""
        self._runner.wait(lambda: self._inner.prepare_leave(timeout))

    def leave(self, timeout: float | None = None, *, force: bool = False) -> None:
        """See `Replica.leave`."""
        if isinstance(self._runner, FollowerRunner):
            self._runner.wait(self._inner.leave)  # which raises
        if not force:  # a refusal must leave the replica open
            self.prepare_leave(timeout)
        self.start()._runner.close(lambda: self._inner._leave(timeout, force=force))

    def _carry[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        result: T = _carried(self._runner, function, args, kwargs)
        return result


_forward(SyncReplica, SharedMap)
