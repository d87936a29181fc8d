"""Whatever stores a record first completes what the application has begun, so that a kill finds no half of a step."""

import asyncio
from unittest.mock import Mock

import pytest

from causalcast.runtime.hosts.recorder import Recorder
from causalcast.runtime.journal.inputs import Echoed
from causalcast.testing import Cluster
from tests.runtime.contract.scene import next_message
from tests.runtime.internals import flush_now, host_of


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


def test_a_snapshot_amid_a_burst_has_all_messages_so_far(cluster):
    reader = cluster.group("b")
    sender = cluster.group("a")
    payloads = [b"%d" % number for number in range(45)]

    async def burst():
        for payload in payloads:
            await sender.broadcast(payload)
        assert host_of(sender).grants.open is not None
        host_of(sender).storage.recorder.checkpoint()
        cluster.kill("a")

    cluster.advance(1)
    cluster.run(burst())
    cluster.restart("a").send(b"last")
    assert [cluster.run(next_message(reader)).payload for _ in range(46)] == [*payloads, b"last"]


@pytest.mark.parametrize("occasion", ["a write to a connection", "a wait for the disk"])
def test_a_message_is_not_stored_without_the_row_of_its_step(cluster, occasion):
    seen = []
    cluster.group("b", apply=seen.append)
    group = cluster.group("a", apply=repr)
    host = host_of(group)

    async def step():
        group.state["sent"] = b"1"
        group.send(b"1")
        if occasion == "a write to a connection":
            flush_now(host.mesh)
        else:
            waiting = asyncio.Task(host.storage.recorder.durable(), loop=host.loop, eager_start=True)
            waiting.cancel()
        cluster.kill("a")

    cluster.advance(1)
    cluster.run(step())
    state = dict(cluster.restart("a").state)
    cluster.settle()
    assert (state, [each.payload for each in seen]) == ({"sent": b"1"}, [b"1"])


def test_no_snapshot_is_taken_while_a_message_of_the_process_to_itself_waits(cluster):
    """A snapshot has no place for that message, so a restart from it would lose the message."""
    host = host_of(cluster.group("a"))
    write_snapshot = Mock(return_value=True)

    async def main():
        recorder = Recorder(host, host.storage.recorder.journal, write_snapshot)
        host.timers.sent_to_self.append(Mock())
        recorder.checkpoint()
        host.timers.sent_to_self.clear()
        assert write_snapshot.call_count == 0
        recorder.checkpoint()
        assert write_snapshot.call_count == 1

    cluster.run(main())


def test_an_input_after_the_close_is_not_reported_as_a_fault_of_the_disk(cluster, caplog):
    group = cluster.group("a")
    recorder = host_of(group).storage.recorder

    async def main():
        await group.close()
        caplog.clear()
        recorder.append(Echoed())
        recorder.commit()

    cluster.run(main())
    assert (recorder.obstacle, caplog.messages) == ("", [])
