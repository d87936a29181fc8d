"""Release 0.7.0 cannot pass a message on with its topic. So it is never sent one, and that is said loudly."""

import asyncio

import msgspec
import pytest
from msgspec.structs import replace

import causalcast
from causalcast.protocols.ordering.path import PathMessage
from causalcast.runtime.hosts.overlay import session
from causalcast.testing import Cluster


@pytest.mark.parametrize("stack", ["pc", "prc", "cptcast"])
def test_a_member_that_says_it_is_older_gets_no_topic_and_the_others_get_all(stack, monkeypatch, caplog):
    frame = session.hello_frame
    monkeypatch.setattr(session, "hello_frame", lambda it: frame(replace(it, version=7) if it.sender == "old" else it))
    names = [*(f"n{number}" for number in range(14)), "old"]
    heard = {name: [] for name in names}

    async def read(group):
        async for event in group:
            if isinstance(event, causalcast.Delivered):
                heard[group.name].append((event.message.topic, event.message.payload))

    with Cluster(1) as cluster:
        groups = [cluster.group(name, stack=stack, journal=False) for name in names]
        cluster.advance(5)

        async def story():
            readers = [asyncio.create_task(read(group)) for group in groups]
            near = next(group for group in groups if "old" in group.connected())
            with pytest.raises(causalcast.UnsupportedByStackError, match="upgrade old"):
                await near.broadcast(b"refused", "news")
            far = next(group for group in groups[:-1] if "old" not in group.connected())
            await far.broadcast(b"plain")
            await asyncio.sleep(1)
            for number in range(20):
                await far.broadcast(b"%d" % number, "news")
                await asyncio.sleep(1)
            await asyncio.sleep(30)
            for reader in readers:
                reader.cancel()
            return far.name

        del heard[cluster.run(story())]
        assert heard.pop("old") == [("", b"plain")]
        assert groups[-1].status().alone
    expected = [("", b"plain"), *(("news", b"%d" % number) for number in range(20))]
    assert all(each == expected for each in heard.values())
    assert "need causalcast 0.8.0 or later: upgrade old" in caplog.text


def test_a_message_without_a_topic_has_the_bytes_that_it_always_had():
    assert msgspec.msgpack.encode(PathMessage("a", 1, b"x")) == b"\x94n\xa1a\x01\xc4\x01x"
