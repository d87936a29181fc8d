"""`VirtualRunner` runs coroutines in virtual time, as `asyncio.Runner` does in real time."""

import asyncio
from collections.abc import Awaitable
from contextlib import ExitStack
from typing import Any, Self

from causalcast.virtual.loop import VirtualLoop, VirtualTask
from causalcast.virtual.seams import Seams


class VirtualRunner:
    """A context manager with a virtual event loop, which the members that are made in its block use.

    Entering raises `RuntimeError` if another runner is open.
    """

    def __init__(self, seed: int, time_of_day: float | None) -> None:
        self._seed = seed
        self._time_of_day = time_of_day
        self._errors: list[BaseException] = []
        """The exceptions that tasks and callbacks have left uncaught, and that `run` has not raised yet."""

    def __enter__(self) -> Self:
        with ExitStack() as exits:
            self.loop = VirtualLoop(self._seed, self._time_of_day)
            exits.callback(self.loop.close)
            self.loop.set_exception_handler(self._collect)
            self.seams = exits.enter_context(Seams(self.loop))
            self._exits = exits.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._exits.close()

    def run[T](self, work: Awaitable[T], timeout: float, *, with_last_turn: bool = True) -> T:
        """Let time pass until `work` is done, and return its result.

        Without `with_last_turn`, the loop stops as soon as `work` returns, before the callbacks that are ready then.
        Raises `TimeoutError` after `timeout` virtual seconds, and any exception that a task or callback left uncaught.
        """
        if (callers_loop := asyncio._get_running_loop()) is not None:
            self.seams.adopt(callers_loop)

        async def limited() -> T:
            try:
                async with asyncio.timeout(timeout) as limit:
                    return await work
            except TimeoutError:
                if not limit.expired():
                    raise
                raise TimeoutError(f"{work!r} still waits after {timeout:g} virtual seconds") from None

        run = self.loop.run_until_complete if with_last_turn else self.loop.run_until_return
        with self.loop.in_place_of_callers_loop():
            result = run(limited())
        if self._errors:
            raise self._errors.pop(0)
        return result

    def _collect(self, _: object, context: dict[str, Any]) -> None:
        task = context.get("task") or context.get("future")
        process = task.process if isinstance(task, VirtualTask) else self.loop.process
        if process is not None and not process.alive:
            return
        self._errors.append(context.get("exception") or RuntimeError(context["message"]))


async def cancel_other_tasks() -> None:
    """Cancel all tasks of the running loop but the current one, and wait until they have ended."""
    while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
