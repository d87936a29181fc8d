"""Scrapes from the group's own loop and from threads, of one group and of several."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.openmetrics.exposition import generate_latest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

import causalcast
from causalcast.runtime import metrics
from causalcast.runtime.metrics import GroupCollector


def registry_of(*collectors):
    registry = CollectorRegistry()
    for collector in collectors:
        registry.register(collector)
    return registry


def scrape(registry, name="causalcast_broadcasts_total"):
    """Through the strict parser, which refuses a family that stands twice."""
    families = text_string_to_metric_families(generate_latest(registry).decode())
    return [(each.labels["group"], each.value) for family in families for each in family.samples if each.name == name]


def member(group):
    return causalcast.open("a", listen="127.0.0.1:0", group=group)


@pytest.mark.parametrize("apart", [False, True])
def test_several_groups_are_one_page_from_the_loop_and_from_a_thread(apart):
    async def main():
        async with member("x") as x, member("y") as y:
            registry = registry_of(*map(GroupCollector, (x, y))) if apart else registry_of(GroupCollector(x, y))
            await y.broadcast(b"1")
            assert scrape(registry) == await asyncio.to_thread(scrape, registry) == [("x", 0), ("y", 1)]
            assert scrape(registry_of(GroupCollector(y))) == [("y", 1)]
        return registry

    assert scrape(asyncio.run(main())) == [("x", 0), ("y", 1)]


def test_a_scrape_that_is_filtered_by_name_gets_each_metric_of_all_registered_collectors():
    async def main():
        async with member("x") as x, causalcast.Bus("a", listen="127.0.0.1:0", group="y") as y:
            first = GroupCollector(x)
            registry = registry_of(first, GroupCollector(y))
            for name in {each.name for family in registry.collect() for each in family.samples}:
                assert scrape(registry.restricted_registry([name]), name) == scrape(registry, name) != []
            registry.unregister(first)
            assert scrape(registry.restricted_registry(["causalcast_up"]), "causalcast_up") == [("y", 1)]

    asyncio.run(main())


def test_a_member_that_is_opened_again_has_one_series():
    async def main():
        registry = CollectorRegistry()
        for count in range(2):
            group = member("x")
            registry.register(GroupCollector(group))
            async with group:
                if count:
                    await group.broadcast(b"1")
                assert scrape(registry) == [("x", count)]

    asyncio.run(main())


def test_a_stuck_loop_is_reported_and_fails_no_scrape(limits):
    limits(metrics, ANSWER_SECONDS=0.05)

    async def main():
        async with member("x") as group:
            registry = registry_of(GroupCollector(group))
            with ThreadPoolExecutor() as thread:
                assert thread.submit(scrape, registry, "causalcast_up").result() == [("x", 0)]
            assert scrape(registry, "causalcast_up") == [("x", 1)]

    asyncio.run(main())
