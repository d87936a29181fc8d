"""The table of topics: who gets a key, when subscribers get a turn, and what a rejoin does to a subscription."""

import asyncio
from types import SimpleNamespace

import pytest

from causalcast import GapError, Message, Prefix
from causalcast.protocols import stack
from causalcast.runtime.bus import topics
from causalcast.runtime.bus.subscription import Subscription
from causalcast.runtime.bus.topics import ServiceTopic, TopicTable
from tests.datatypes.replicas import on_a_loop

MEMBER = SimpleNamespace(subscribe=lambda _: None, stop_receiving=lambda _: None, end_grant=lambda: None)


@pytest.fixture
def table(monkeypatch):
    monkeypatch.setattr(topics, "GroupInternals", lambda group: group)
    return TopicTable(stack("tcb-dynamic"), print)


async def entering(table, *entries):
    """Return a subscription that waits for the member's confirmation, and the task that enters it."""
    table.attach(MEMBER)
    subscription = Subscription(table, entries)
    task = asyncio.create_task(subscription.__aenter__())
    await asyncio.sleep(0)
    return subscription, task


def confirm_all(table):
    for key in [*table.topics]:
        table.subscribed(key)


async def entered(table, *entries):
    _, task = await entering(table, *entries)
    confirm_all(table)
    return await task


def messages(keys, size=0):
    return [Message(bytes(size), None, key) for key in keys]


@on_a_loop
async def test_prefixes_match_until_the_last_is_removed_and_a_service_is_none(table):
    subscription = await entered(table, Prefix("a"), Prefix("b"), ServiceTopic("c"))
    assert [table.find(key) is not None for key in ("a1", "b1", "c1")] == [True, True, False]
    subscription.remove(Prefix("a"))
    assert [table.find(key) is not None for key in ("a1", "b1")] == [False, True]
    subscription.remove(Prefix("b"))
    assert table.find == table.topics.get, "without prefixes, a message costs one look-up"


@on_a_loop
async def test_the_cache_of_matches_is_bounded_and_a_message_without_a_topic_matches_no_prefix(table, limits):
    limits(topics, _MATCHES=3)
    await entered(table, Prefix(""))
    assert table.find("") is None
    first = table.find("1")
    assert [table.find(key) and table.find("1") is first for key in "234"] == [True, True, False]


@pytest.mark.parametrize("keys", ["t", "tv"], ids=["one topic", "a mixed batch"])
@pytest.mark.parametrize(("count", "size"), [(4, 0), (2, 1000)], ids=["by number", "by size"])
@on_a_loop
async def test_subscribers_get_a_turn_after_an_eighth_of_a_queue(table, limits, keys, count, size):
    limits(SUBSCRIPTION_MESSAGES=64, SUBSCRIPTION_BYTES=32_000)
    await entered(table, "t")
    batch = messages(keys * (count // len(keys)), size)
    for _ in range(2):
        verdicts = []
        for _ in range(2):
            table.hand_out_mixed(batch)
            verdicts.append(table.is_turn_due)
        await table.give_turn()
        assert (*verdicts, table.is_turn_due) == (False, True, False)


@on_a_loop
async def test_a_subscription_begins_with_its_confirmation_and_gets_no_earlier_gap(table):
    subscription, task = await entering(table, "t")
    table.announce_gap("t", "it is too early")
    table.subscribed("another topic")
    assert not table.has_subscription
    for _ in range(2):  # a second confirmation is no rejoin
        table.subscribed("t")
    await task
    assert table.has_subscription
    subscription.stop()
    assert [each async for each in subscription] == []


@on_a_loop
async def test_an_eviction_right_after_the_confirmation_is_a_gap(table):
    subscription, task = await entering(table, "t")
    confirm_all(table)
    table.detach()
    table.attach(MEMBER)
    confirm_all(table)
    await task
    with pytest.raises(GapError):
        await asyncio.wait_for(anext(subscription), 1)


@on_a_loop
async def test_a_topic_whose_subscriber_gave_up_waiting_is_forgotten_at_an_eviction(table):
    _, task = await entering(table, "t")
    task.cancel()
    await asyncio.wait([task])
    assert [*table.topics] == ["t"]
    table.detach()
    assert not table.topics
