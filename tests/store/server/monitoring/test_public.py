"""The metrics port, which has no password, shows nothing that clients have stored."""

import asyncio

from prometheus_client import CollectorRegistry, generate_latest

from causalcast.runtime.metrics import GroupCollector
from causalcast.store.server.monitoring.metrics import StoreCollector
from causalcast.store.server.monitoring.page import render
from tests import clock
from tests.store.server.nearby import run


def test_no_alarm_puts_a_key_value_or_channel_on_the_page_or_into_the_metrics(tmp_path):
    async def scenario(sites):
        paris, tokyo = [await sites.dial(name) for name in ("paris", "tokyo")]
        server = sites.servers["paris"]
        for line in (paris, tokyo):
            await line.pipeline("SET lock:SECRET SECRET NX", "LPOP SECRET", "LPOP celery", "PUBLISH SECRET SECRET")
            await line.pipeline("SECRET", "CLIENT SETNAME SECRET", """EVAL "return {err='SECRET it'}" 0""")
        await asyncio.sleep(2)
        sites.engine("tokyo").replica.keyspace.install("Alock:SECRET", None)
        await clock.until(lambda: server.site.report()["differing_keys"])
        assert "SECRET" in server.site.report()["missing_homes"]
        registry = CollectorRegistry()
        for collector in (GroupCollector(server), StoreCollector(server)):
            registry.register(collector)
        scrape = asyncio.ensure_future(asyncio.to_thread(generate_latest, registry))
        for text in (render(server), (await scrape).decode()):
            assert "--home-for celery" in text
            assert "the --home that INFO causal names" in text
            assert "SECRET" not in text
        assert "SECRET" not in repr(server.figures())

    run(tmp_path, scenario, compare_interval=1000)
