"""The member beneath a `SyncReplica`, for programs with threads."""

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Final, override

from causalcast.datatypes.core.runner import Runner
from causalcast.datatypes.replica import Replica
from causalcast.datatypes.threads.follower_runner import FollowerRunner
from causalcast.datatypes.threads.replica_thread import ReplicaThread
from causalcast.runtime import Group

_WHILE_OPENING: Final = frozenset({"found", "resync", "status"})
"""The methods with which an operator looks at a member that waits to enter, or ends that wait."""


class BlockingGroup:
    """A proxy with the attributes and methods of `Group`, which any thread may use. Coroutine methods block instead.

    It stands for the member that runs now, also after a worker has opened again.
    """

    __slots__ = ("_replica", "_runner")

    _replica: Replica
    _runner: Runner

    def __init__(self, replica: Replica, runner: Runner) -> None:
        object.__setattr__(self, "_replica", replica)
        object.__setattr__(self, "_runner", runner)

    @override
    def __repr__(self) -> str:
        return f"<the group of {self._replica!r}>"

    @override
    def __dir__(self) -> list[str]:
        return [name for name in dir(Group) if not name.startswith("_")]

    @override
    def __setattr__(self, name: str, value: object) -> None:
        self._runner.call(lambda: setattr(self._replica.group, name, value))

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        method = getattr(Group, name, None)
        if not inspect.isfunction(method):
            return self._runner.call(lambda: getattr(self._replica.group, name))

        def blocking(*arguments: Any, **named: Any) -> Any:
            def work() -> Any:
                return method(self._replica.group, *arguments, **named)

            if inspect.iscoroutinefunction(method):
                return wait_while_opening(self._runner, work) if name in _WHILE_OPENING else self._runner.wait(work)
            return call_while_opening(self._runner, work) if name in _WHILE_OPENING else self._runner.call(work)

        return blocking


def call_while_opening(runner: Runner, function: Callable[[], Any]) -> Any:
    """Do what `Runner.call` does, without waiting for the replica to open.

    Only a thread opens one in the background.
    """
    runner = runner.inner if isinstance(runner, FollowerRunner) else runner
    return runner.call(function, while_opening=True) if isinstance(runner, ReplicaThread) else runner.call(function)


def wait_while_opening(runner: Runner, work: Callable[[], Awaitable[Any]]) -> Any:
    """Do what `Runner.wait` does, without waiting for the replica to open."""
    return runner.wait(work, while_opening=True) if isinstance(runner, ReplicaThread) else runner.wait(work)
