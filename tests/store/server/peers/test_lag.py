"""A site that is back serves only once it has caught up, and INFO tells the truth about lag and traffic."""

import asyncio
import math

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from causalcast.daemon.health import why_not_ready
from causalcast.store.server.peers.catch_up import STANDSTILL_S, StartupCatchUp
from causalcast.support import lag
from tests import clock
from tests.store.engine import internals
from tests.store.server.nearby import run


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 50)), min_size=1, max_size=60), st.sampled_from([8, 99]))
def test_the_ledger_never_understates_a_lag_and_is_exact_within_its_bound(limits, batches, bound):
    limits(lag, MAX_ENTRIES=bound)
    ledger, sent, now = lag.Lag(0), [], 0
    for counter, (writes, pause) in enumerate(batches, 11):
        sent.append((writes, now := now + pause))
        ledger.sent(counter, writes, now)
        assert internals.entries_of_lag(ledger) < bound
    for count in range(len(sent) + 1):
        lacking = [each for each in sent[len(sent) - count :] if each[0]]
        true = sum(each[0] for each in lacking), (now - lacking[0][1]) / 1000 if lacking else 0
        told = ledger.of(count, now)
        assert told == true if bound == 99 else told[0] >= true[0] and told[1] >= true[1]
    assert ledger.of(len(sent) + 3, now) == (3 + sum(each[0] for each in sent), now / 1000)


def test_a_slow_echo_is_asked_for_again_and_one_to_an_earlier_process_counts_for_nothing():
    wait = StartupCatchUp(0)
    wait.probed(100, 0)
    wait.probed(101, 7)
    wait.echoed("paris", 55, 0.1)
    wait.echoed("paris", 100, 8)
    wait.echoed("paris", 101, 8)
    assert (wait.is_over(["paris"], math.inf, 8), wait.wants_probe) == (False, True)
    wait.probed(102, 8)
    wait.echoed("paris", 102, 14)  # the writes come as fast as it takes them
    assert (wait.is_over(["paris"], math.inf, 14), wait.awaited) == (True, [])


def test_a_site_that_is_connected_and_mute_is_not_waited_for_although_another_writes():
    wait = StartupCatchUp(0)
    wait.probed(100, 0)
    wait.echoed("paris", 100, 0.1)
    wait.applied("paris", 0, STANDSTILL_S)
    assert [wait.is_over(["paris", "rome"], math.inf, STANDSTILL_S + more) for more in (0, 1)] == [False, True]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("timeout", [-1, 0])
def test_a_site_that_is_back_shows_no_deleted_session_unless_it_is_told_not_to_wait(tmp_path, timeout):
    async def scenario(sites):
        paris = await sites.dial("paris")
        await paris.pipeline("set session in", "wait 1 0")
        await sites.kill("tokyo")
        for number in range(8):
            await paris.pipeline(*([b"SET", b"%d:%d" % (number, each), bytes(1000)] for each in range(50)))
        await paris("del session")
        await asyncio.sleep(30)
        link = sites.servers["paris"].figures()["link0"]
        assert (link["lag_writes"], round(link["lag_seconds"])) == (401, 30)
        starting = asyncio.create_task(sites.start("tokyo"))
        await asyncio.sleep(0)
        tokyo = sites.servers["tokyo"]
        if timeout:
            await clock.until(lambda: tokyo.site.catch_up)
            assert "catches up with" in why_not_ready(tokyo.status())
            assert "loading:1" in await (client := await sites.dial("tokyo"))("info")
            assert (await client("get session")).startswith("-LOADING")
        await starting
        assert tokyo.site.catch_up is None
        if timeout:
            assert await (await sites.dial("tokyo")).pipeline("get session", "dbsize") == [None, 400]
        await clock.until(lambda: not sites.servers["paris"].figures()["link0"]["lag_writes"])

    run(tmp_path, scenario, catch_up_timeout=timeout)


def test_sites_that_start_together_or_reach_nobody_become_ready(tmp_path, caplog):
    async def scenario(sites):
        for name in ("paris", "tokyo"):
            await sites.kill(name)
        await asyncio.gather(sites.start("paris"), sites.start("tokyo"))
        await sites.kill("tokyo")
        with sites.apart("tokyo"):
            await sites.start("tokyo")

    run(tmp_path, scenario)
    assert "serves before" not in caplog.text


def test_the_figures_of_sockets_memory_and_latency_are_true(tmp_path):
    async def scenario(sites):
        client, figures = await sites.dial("paris"), sites.servers["paris"].figures
        await client.pipeline("set k " + "v" * 5000, "get k")
        await asyncio.sleep(1)
        await client("del k")
        told = figures()
        assert (told["total_net_input_bytes"], told["total_net_output_bytes"]) == (5029 + 20 + 20, 5 + 5009 + 4)
        assert told["used_memory_peak"] >= told["used_memory"] + 5000
        assert (told["journal_commits"], told["aof_last_write_status"]) == (2, "ok")
        await client.pipeline("config set latency-monitor-threshold 50000", "config resetstat")
        assert figures()["total_net_input_bytes"] == 0
        for seconds in (10, 300, 200):
            sites.engine("paris").statistics.record_latency("journal", seconds)
        ((event, _, _, longest),) = await client("latency latest")
        assert (event, longest, (await client("latency history journal"))[0][1]) == ("journal", 300_000, 300_000)
        assert await client.pipeline("latency reset other journal", "latency latest") == [1, []]

    run(tmp_path, scenario, names=["paris"])
