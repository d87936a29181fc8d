"""Calls from one member to one other."""

import asyncio
import contextlib
import os
import threading

import pytest

import causalcast
from causalcast import CallError
from causalcast.runtime.hosts.tcb.calls import CallLines
from causalcast.testing import Cluster
from tests import clock


@contextlib.asynccontextmanager
async def pair(folder):
    async with (
        causalcast.open("a", listen="127.0.0.1:0", journal=folder / "a") as a,
        causalcast.open("b", listen="127.0.0.1:0", join=[a.address], journal=folder / "b") as b,
    ):
        await clock.until(lambda: all(link.connected for each in (a, b) for link in each.links()))
        yield a, b


def test_each_call_gets_its_own_reply_and_no_journal_has_either(tmp_path):
    async def reverse(caller, request):
        await asyncio.sleep(len(request) % 7)
        return caller.encode() + request[::-1]

    async def main():
        async with pair(tmp_path) as (a, b):
            with pytest.raises(CallError) as refused:
                await a.call("b", b"nobody answers yet")
            assert not refused.value.delivered
            b.answer_calls(lambda *_: 1 / 0)
            with pytest.raises(CallError, match="has failed to reply"):
                await a.call("b", b"")
            b.answer_calls(reverse)
            requests = [b"marker" * n for n in (*range(100), 500_000)]
            assert await asyncio.gather(*(a.call("b", x) for x in requests)) == [b"a" + x[::-1] for x in requests]

    clock.run(main())
    assert not any(word in path.read_bytes() for path in tmp_path.iterdir() for word in (b"marker", b"rekram"))


def test_a_handler_ends_with_its_call_and_a_call_with_its_callee(tmp_path):
    running = set()

    async def hang(_caller, request):
        running.add(request)
        try:
            await asyncio.Event().wait()
        finally:
            running.remove(request)

    async def main():
        async with pair(tmp_path) as (a, b):
            b.answer_calls(hang)
            first, second = (asyncio.create_task(a.call("b", request)) for request in (b"1", b"2"))
            await clock.until(lambda: running == {b"1", b"2"})
            first.cancel()
            await clock.until(lambda: running == {b"2"})
            await b.close()
            with pytest.raises(CallError) as lost:
                await second
            assert lost.value.delivered
            for member in ("b", "nobody"):
                with pytest.raises(CallError) as refused:
                    await a.call(member, b"3")
                assert not refused.value.delivered

    clock.run(main())


@pytest.mark.parametrize("sender", ["caller", "callee"])
def test_only_an_early_call_passes_a_disk_that_lacks_its_members_last_message(tmp_path, monkeypatch, sender):
    disk = threading.Event()

    async def echo(_caller, request):
        return request

    async def main():
        async with pair(tmp_path) as (a, b):
            b.answer_calls(echo)
            await a.call("b", b"opens the line")
            await asyncio.sleep(1)
            for sync in ("fsync", "fdatasync"):
                monkeypatch.setattr(os, sync, lambda _descriptor: disk.wait(60), raising=False)
            (a if sender == "caller" else b).send(b"not on the disk")
            try:
                assert await a.call("b", b"early", early=True) == b"early"
                late = asyncio.create_task(a.call("b", b"late"))
                behind = asyncio.create_task(a.call("b", b"behind", early=True))
                for _ in range(500):
                    await asyncio.sleep(0)
                assert not late.done()
            finally:
                disk.set()
            assert await asyncio.gather(late, behind) == [b"late", b"behind"]

    clock.run(main())


@pytest.mark.sampled(4)
@pytest.mark.parametrize("stall_s", [3, 10.5, 11.5, 12.5, 40])
@pytest.mark.parametrize("caller", "ab")
def test_a_patient_call_gets_the_reply_that_a_stall_has_held_up_and_runs_once(caller, stall_s):
    requests = []

    async def stall_and_reply(_caller, request):
        requests.append(request)
        cluster.stall("a", "b", stall_s)
        return b"the only copy"

    with Cluster(1) as cluster:
        for name in "ab":
            cluster.group(name, send_only=True).answer_calls(stall_and_reply)
        callee = {"a": "b", "b": "a"}[caller]
        assert cluster.run(cluster[caller].call(callee, b"take", patient=True)) == b"the only copy"
        assert requests == [b"take"]


def test_a_later_request_does_not_free_a_reply_that_is_still_on_its_way():
    requests = []

    async def echo_into_a_dead_line(_caller, request):
        requests.append(request)
        cluster.cut("b", "a")
        return request

    async def main():
        calls = []
        for request in (b"first", b"second"):
            calls.append(asyncio.create_task(cluster["a"].call("b", request, patient=True)))
            await asyncio.sleep(0.2)
        assert requests == [b"first", b"second"]
        cluster.partition("a", "b")  # the line breaks, with both replies on it
        cluster.heal()
        return await asyncio.gather(*calls)

    with Cluster(1) as cluster:
        cluster.group("a", send_only=True)
        cluster.group("b", send_only=True).answer_calls(echo_into_a_dead_line)
        assert cluster.run(main()) == requests == [b"first", b"second"]


@pytest.mark.parametrize("patient", [False, True])
def test_a_reply_that_was_kept_for_an_earlier_run_meets_no_call_of_the_next(patient, monkeypatch):
    monkeypatch.setattr(CallLines, "restarted", lambda *_: None)  # the callee has missed the first connection

    async def echo(_caller, request):
        return request

    with Cluster(1) as cluster:
        cluster.group("a", send_only=True)
        cluster.group("b", send_only=True).answer_calls(echo)
        for run in (b"first", b"second", b"third"):
            assert cluster.run(cluster["a"].call("b", run, patient=patient)) == run
            assert cluster.run(cluster["a"].call("b", run, patient=True)) == run
            cluster.kill("a")
            cluster.restart("a")
            cluster.settle()


@pytest.mark.parametrize(("fault", "within_s"), [("kill", 2), ("stall", 25), ("cut", 80)])
def test_a_patient_call_without_a_reply_fails(fault, within_s):
    async def fail_and_hang(_caller, _request):
        strike = {"kill": lambda: cluster.kill("b"), "stall": lambda: cluster.stall("a", "b", 20)}
        strike.get(fault, lambda: cluster.cut("b", "a"))()
        await asyncio.Event().wait()

    with Cluster(1) as cluster:
        caller = cluster.group("a", send_only=True)
        cluster.group("b", send_only=True).answer_calls(fail_and_hang)
        with pytest.raises(CallError) as lost:
            cluster.run(caller.call("b", b"take", patient=True), within_s)
        assert lost.value.delivered
