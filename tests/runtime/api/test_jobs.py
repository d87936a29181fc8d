"""A job has the outcome of its work, and can be cancelled at any moment."""

import asyncio
import gc
import weakref
from concurrent.futures import Future
from functools import partial

import pytest

from causalcast.runtime.api.jobs import Job, copy_outcome
from causalcast.runtime.api.member_thread import MemberThread
from tests.clock import run


def test_work_that_never_waits_runs_at_once_and_ends_behind_its_callbacks():
    steps = []

    async def work():
        asyncio.get_running_loop().call_soon(steps.append, "write")
        steps.append("work")
        return "result"

    async def main():
        Job(work, lambda task: steps.append(task.result())).begin()
        assert steps == ["work"]
        await asyncio.sleep(0)

    run(main())
    assert steps == ["work", "write", "result"]


@pytest.mark.parametrize("has_begun", [False, True])
def test_cancelled_work_goes_no_further(has_begun):
    steps = []
    outcome = Future()

    async def work():
        steps.append("begun")
        await asyncio.sleep(1)
        steps.append("ended")

    async def main():
        job = Job(work, partial(copy_outcome, outcome))
        for step in (job.begin, job.cancel) if has_begun else (job.cancel, job.begin):
            step()
        await asyncio.sleep(2)

    run(main())
    assert outcome.cancelled()
    assert steps == ["begun"] * has_begun


def test_an_error_reaches_the_future_unless_that_was_cancelled():
    awaited, abandoned = Future(), Future()
    abandoned.cancel()

    async def work():
        raise ValueError("wrong")

    async def main():
        job = Job(work, lambda task: [copy_outcome(each, task) for each in (abandoned, awaited)])
        job.begin()
        await asyncio.sleep(0)

    run(main())
    assert isinstance(awaited.exception(0), ValueError)
    assert abandoned.cancelled()


@pytest.mark.parametrize("call", [MemberThread.wait, lambda thread, work: thread.submit(work).result()])
def test_a_result_is_freed_without_a_collection(call):
    async def work():
        return set()

    thread = MemberThread("a", "SyncBus", status=list)
    thread.start(at_exit=thread.stop)
    gc.disable()
    try:
        result = weakref.ref(call(thread, work))
        thread.wait(work)  # the event loop has now let go of the first job
        assert result() is None
    finally:
        gc.enable()
        thread.stop()
