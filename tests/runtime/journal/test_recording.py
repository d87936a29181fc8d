"""A kill finds every input in the journal, in its order, and snapshots keep the journal short."""

import asyncio
from unittest import mock

import pytest

import causalcast
from causalcast.runtime.links.link import DurableLink
from causalcast.testing import Cluster
from causalcast.trace import read_jsonl
from tests.runtime.contract.scene import next_message
from tests.runtime.internals import folder_of, host_of

MOMENT_S = 1e-6


@pytest.mark.parametrize("way", ["receives", "sends", "applies", "flushes"])
def test_snapshots_keep_the_journal_short(limits, way):
    limits(JOURNAL_INPUTS=10)
    batch = {}

    def flush():
        while batch:
            a.state.update([batch.popitem()])

    options = {"stack": "cbcast"} if way in {"receives", "sends"} else {"apply": repr, "flush": flush}
    with Cluster(1) as cluster:
        cluster.group("a", **options)
        cluster.group("b", **options)
        a, b = cluster["a"], cluster["b"]
        if way == "sends":
            cluster.partition("a")

        async def main():
            for _ in range(100):
                if way in {"receives", "sends"}:
                    await (a if way == "sends" else b).broadcast(bytes(1000))
                else:
                    (batch if way == "flushes" else a.state)["row"] = bytes(1000)
                if way == "flushes":
                    await a.commit()
                await asyncio.sleep(0.01)
                if way == "receives":
                    await anext(a)

        cluster.run(main())
        assert host_of(a).storage.recorder.journal.logged < 70_000


@pytest.mark.parametrize("commits", [False, True])
def test_a_burst_keeps_its_topic_and_its_times_over_a_kill(tmp_path, commits):
    with Cluster(1, time_of_day=1e9) as cluster:
        reader = cluster.group("b")
        sender = cluster.group("a")
        address = sender.address
        cluster.run(reader.broadcast(b"question"))
        cluster.run(next_message(sender))
        cluster.advance(0.1)

        async def burst():
            for number in range(100):
                await sender.broadcast(b"%d" % number, "t")
                if commits and number % 25 == 24:
                    await sender.commit()
            cluster.kill("a")

        cluster.run(burst())
        cluster.advance(1)
        journal = folder_of(cluster, "a") / "journal"
        tracing = causalcast.open("a", listen=address, journal=journal, trace=tmp_path)
        cluster.run(tracing.__aenter__())
        messages = [cluster.run(next_message(reader)) for _ in range(100)]
        assert [(each.payload, each.topic) for each in messages] == [(b"%d" % each, "t") for each in range(100)]
        cluster.run(tracing.close())
    rows = [*read_jsonl(tmp_path / "a.jsonl")]
    assert {"broadcast", "deliver"} <= {row.event for row in rows}
    assert all(row.time_ns >= 1e18 for row in rows)


def test_the_trace_has_the_time_of_each_message_that_was_applied_before_a_kill(tmp_path):
    with Cluster(1, time_of_day=1e9) as cluster:
        sender = cluster.group("b", apply=repr)
        address = cluster.group("a", apply=repr).address
        sender.send(b"x")
        cluster.settle()
        cluster.kill("a")
        cluster.advance(1)
        journal = folder_of(cluster, "a") / "journal"
        tracing = causalcast.open("a", listen=address, journal=journal, trace=tmp_path, apply=repr)
        cluster.run(tracing.__aenter__())
        cluster.run(tracing.close())
    assert [row.time_ns >= 1e18 for row in read_jsonl(tmp_path / "a.jsonl") if row.event == "deliver"] == [True]


def test_no_snapshot_stores_a_broadcast_that_was_interrupted():
    with Cluster(1) as cluster:
        cluster.group("b", stack="cbcast")
        sender = cluster.group("a", stack="cbcast")
        cluster.advance(1)
        with mock.patch.object(DurableLink, "push", side_effect=MemoryError), pytest.raises(MemoryError):
            sender.send(b"1")
        cluster.run(sender.close(0))
        cluster.restart("a").send(b"2")
        assert [cluster.run(next_message(cluster["b"])).payload for _ in range(2)] == [b"1", b"2"]


class Answerer:
    """An application that answers each question from within `apply`, and may count the messages in its rows."""

    def __init__(self, cluster, *, counts):
        self.cluster = cluster
        self.counts = counts
        self.applied = []

    def apply(self, message):
        group = self.cluster["a"]
        self.applied.append(message.payload)
        if self.counts:
            group.state["count"] = b"%d" % len(self.applied)
        if message.payload == b"question":
            group.send(b"answer")


@pytest.mark.parametrize("counts", [False, True])
def test_an_answer_keeps_its_cause_over_a_kill_and_nothing_is_applied_twice(counts):
    with Cluster(1) as cluster:
        seen = []
        application = Answerer(cluster, counts=counts)
        asker = cluster.group("b", apply=seen.append)
        cluster.group("a", apply=application.apply)

        async def ask(payload):
            count = len(application.applied)
            asker.send(payload)
            while len(application.applied) == count:
                await asyncio.sleep(1e-4)

        for payload in (b"remark", b"question") * 2:
            cluster.run(ask(payload))
            cluster.kill("a")
            cluster.restart("a")
            cluster.advance(2)
        assert application.applied == [each.payload for each in seen] == [b"remark", b"question", b"answer"] * 2
        assert seen[1] < seen[2]
        assert dict(cluster["a"].state) == ({"count": b"6"} if counts else {})


@pytest.mark.parametrize("write", ["send", "row", "committed row", "row after a commit", "batched row"])
def test_a_write_is_in_the_journal_after_a_commit_or_in_the_next_moment(write):
    with Cluster(1) as cluster:
        seen = []
        batch = {}

        def flush():
            if batch:
                group.state.update(batch)
                batch.clear()

        cluster.group("b", apply=seen.append)
        group = cluster.group("a", apply=repr, flush=flush)
        cluster.partition("a")
        cluster.advance(0.1)

        async def main():
            if write == "row after a commit":
                await group.commit()
            if write == "send":
                group.send(b"1")
            else:
                (batch if write == "batched row" else group.state)["row"] = b"1"
            if write in {"committed row", "batched row"}:
                group.try_commit(bool)
            else:
                await asyncio.sleep(MOMENT_S)
            cluster.kill("a")

        cluster.run(main())
        cluster.heal()
        state = dict(cluster.restart("a").state)
        cluster.settle()
        assert (state, [each.payload for each in seen]) == (({}, [b"1"]) if write == "send" else ({"row": b"1"}, []))
