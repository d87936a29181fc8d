"""What `SyncGroup` promises. Its threads need real time."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice

import pytest

import causalcast
from causalcast import Delivered, SyncGroup
from harness.ports import free_address
from tests.runtime.contract.scene import SYSTEMS, systems_with, way_in


@pytest.mark.parametrize("stack", SYSTEMS)
def test_any_thread_sends_a_time_limit_consumes_nothing_and_the_end_wakes_those_who_wait(stack):
    addresses = {name: free_address() for name in ("r", "r.a")}
    writer, reader = (
        SyncGroup(causalcast.open(name, listen=address, stack=stack, **way_in(stack, name, addresses)))
        for name, address in addresses.items()
    )
    topic = "t" if stack in systems_with("topics") else ""
    with ThreadPoolExecutor(4) as pool, writer, reader:
        for member in (writer, reader) if topic else ():
            member.subscribe(topic)
        with pytest.raises(TimeoutError):
            list(iter(lambda: reader.receive(timeout=0.01), None))
        with pytest.raises(RuntimeError, match="belongs to the event loop"):
            asyncio.run(writer.group.broadcast(b"", topic))
        tags = pool.map(lambda number: writer.broadcast(b"%d" % number, topic), range(20))
        sent = sorted((tag.counter, b"%d" % number) for number, tag in enumerate(tags))
        messages = (event.message for event in reader if isinstance(event, Delivered))
        assert [(each.tag.counter, each.payload) for each in islice(messages, 20)] == sent
        assert reader.status().deliveries == 20
        if stack in systems_with("unsubscribe"):
            reader.unsubscribe(topic)
            assert causalcast.Unsubscribed(topic) in reader
        waiting = [pool.submit(list, member) for member in (reader, writer)]
        (reader.leave if stack in systems_with("join") else reader.close)()
        assert not any(isinstance(event, Delivered) for event in waiting[0].result())
        with pytest.raises(causalcast.GroupClosedError):
            reader.broadcast(b"", topic)


@contextmanager
def pair(stack, **options):
    """A writer and a reader that has `options`, and the topic that they share."""
    addresses = {name: free_address() for name in ("r", "r.a")}
    writer, reader = (
        SyncGroup(causalcast.open(name, listen=address, stack=stack, **way_in(stack, name, addresses), **more))
        for (name, address), more in zip(addresses.items(), ({}, options), strict=True)
    )
    topic = "t" if stack in systems_with("topics") else ""
    with writer, reader:
        for member in (writer, reader) if topic else ():
            member.subscribe(topic)
        yield writer, reader, topic


def messages_of(member):
    return (event.message for event in iter(lambda: member.receive(60), None) if isinstance(event, Delivered))


@pytest.mark.sampled(4)
@pytest.mark.parametrize("stack", SYSTEMS)
@pytest.mark.parametrize("stable", [True, False])
def test_in_a_backlog_exactly_the_events_that_were_returned_are_consumed(stack, stable):
    with pair(stack, stable=stable) as (writer, reader, topic):
        tags = [writer.broadcast(b"%d" % number, topic) for number in range(600)]
        while reader.status().untaken < len(tags):
            time.sleep(0.01)
        messages = messages_of(reader)
        got = []
        for count in (1, 2, 3, 40, 300, 1, 253):
            got += islice(messages, count)
            time.sleep(count % 2 * 0.005)  # an offer ends by a call, or by a pause
            assert reader.status().deliveries == len(got)
        assert [(each.tag.dot, each.payload) for each in got] == [(tag.dot, b"%d" % at) for at, tag in enumerate(tags)]


@pytest.mark.sampled(4)
@pytest.mark.parametrize("stack", SYSTEMS)
@pytest.mark.parametrize("stable", [True, False])
def test_bursts_of_several_threads_in_both_directions_arrive_once_and_under_their_tags(stack, stable):
    def burst(member, name):
        return {member.broadcast(payload, topic).dot: payload for payload in (b"%d %d" % (name, n) for n in range(300))}

    with ThreadPoolExecutor(6) as pool, pair(stack, stable=stable) as (one, other, topic):
        reading = [pool.submit(list, islice(messages_of(member), 600)) for member in (other, one)]
        sending = [[pool.submit(burst, member, name) for name in range(2)] for member in (one, other)]
        for read, bursts in zip(reading, sending, strict=True):
            sent = bursts[0].result() | bursts[1].result()
            assert [each.tag.counter for each in read.result()] == sorted(each.tag.counter for each in read.result())
            assert {each.tag.dot: each.payload for each in read.result()} == sent
