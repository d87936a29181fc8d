"""The one back-off and the one way to poll."""

import asyncio
import threading
import time

import pytest

from causalcast.runtime.journal.threads import in_thread
from causalcast.support.waiting import Backoff, block_until, poll_until, result_of
from tests.clock import run


async def pauses(backoff, count):
    lengths = []
    for _ in range(count):
        began = time.monotonic()
        await backoff.pause()
        lengths.append(time.monotonic() - began)
    return lengths


def test_pauses_double_up_to_the_longest_and_begin_again_after_a_reset():
    backoff = Backoff(1, 5, jitter=0)
    assert run(pauses(backoff, 5)) == pytest.approx([1, 2, 4, 5, 5], abs=0.01)
    backoff.reset()
    assert run(pauses(backoff, 2)) == pytest.approx([1, 2], abs=0.01)


def test_jitter_spreads_the_pauses_around_their_mean():
    lengths = run(pauses(Backoff(10, 10), 200))
    assert 5 <= min(lengths) < 7
    assert 13 < max(lengths) <= 15.01


def test_a_condition_that_is_true_gives_the_loop_no_turn():
    async def main():
        turns = []
        asyncio.get_running_loop().call_soon(turns.append, 1)
        assert await poll_until(lambda: True, deadline=0)
        assert not turns

    run(main())


@pytest.mark.parametrize(("true_after", "is_met", "waited"), [(2.5, True, 3), (100, False, 10)])
def test_polling_ends_with_the_condition_or_the_deadline(true_after, is_met, waited):
    async def main():
        began = time.monotonic()
        assert await poll_until(lambda: time.monotonic() > began + true_after, every_s=1, deadline=began + 10) is is_met
        assert time.monotonic() - began == pytest.approx(waited, abs=0.1)

    run(main())


def test_a_check_ends_the_wait_by_raising():
    with pytest.raises(ZeroDivisionError):
        run(poll_until(lambda: False, check=lambda: 1 / 0))


def test_a_thread_blocks_until_a_condition_holds_or_its_deadline_has_passed():
    looks = iter([False, False, True])
    assert block_until(lambda: next(looks), every_s=0)
    assert list(looks) == []
    assert not block_until(lambda: False, deadline=time.monotonic())


@pytest.mark.parametrize("caller", ["result_of", "in_thread"])
def test_work_that_fails_after_its_caller_was_cancelled_is_not_logged(caller):
    started, may_fail, logged = threading.Event(), threading.Event(), []

    def work():
        started.set()
        may_fail.wait()
        raise OSError("the disk is full")

    async def handling():
        future = asyncio.get_running_loop().run_in_executor(None, work)
        try:
            await result_of(future)
        finally:
            with pytest.raises(OSError, match="disk"):
                await future

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context))
        task = asyncio.create_task(handling() if caller == "result_of" else in_thread(work))
        await asyncio.to_thread(started.wait)
        task.cancel()
        await asyncio.sleep(0)
        may_fail.set()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    assert logged == []
