"""What `SyncGroup` promises. Its threads need real time."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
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
