"""Sites that are away for long, on simulated machines, where the real time limits cost nothing."""

import contextlib
import errno
from unittest import mock

import pytest
import redis

from causalcast.store.engine.client import Client
from causalcast.store.server.site import LocalSite
from causalcast.testing import Cluster
from tests.runtime.internals import PREPARE_LEAVE
from tests.store.engine.internals import failing_to_sync_lost_writes


@pytest.fixture
def simulated(limits):
    limits(RESEND_BYTES=2**18, PAGE_WEIGHT=2**16)  # only what is beyond goes to the backlog
    with Cluster(seed=1) as cluster:
        yield cluster


def test_a_site_that_is_evicted_with_requests_unanswered_comes_back(simulated):
    paris = simulated.site("paris", "--home=lock=tokyo", "--set=home-timeout=500").client()
    tokyo = simulated.site("tokyo", "--home=lock=tokyo")
    simulated.settle()
    tokyo.stop()
    for _ in range(3):
        with pytest.raises(redis.ResponseError, match="HOMEDOWN"):
            paris.set("lock", 1)
    paris.execute_command("CAUSAL", "EVICT", "tokyo")
    paris.set("k", 1)
    tokyo.resume()
    simulated.settle()
    assert tokyo.client().info("causal")["identity"] != "tokyo"
    assert tokyo.client().mget("k", "lock") == [b"1", None]


def test_a_request_that_a_partition_has_delayed_is_not_run(simulated):
    paris = simulated.site("paris", "--home=lock=paris").client()
    tokyo = simulated.site("tokyo", "--home=lock=paris", "--set=home-timeout=500").client()
    simulated.settle()
    simulated.cut("tokyo", "paris")
    with pytest.raises(redis.ResponseError, match="HOMEDOWN paris"):
        tokyo.set("lock", 1, nx=True)
    simulated.advance(0.1)
    simulated.heal()
    simulated.settle()
    assert not paris.exists("lock")


def test_a_full_backlog_refuses_only_writes_that_add_and_can_be_raised(simulated):
    def fill():
        for number in range(1000):
            paris.mset({"k": bytes(200_000), "last": number})

    paris = simulated.site("paris", "--backlog=1mb").client()
    simulated.site("tokyo")
    paris.mset(dict.fromkeys("abcd", 1))
    simulated.kill("tokyo")
    simulated.advance(1)
    for _ in range(30):
        paris.publish("chat", bytes(100_000))
    assert paris.info("causal")["link0"]["kept_bytes"] < 2**20
    with pytest.raises(redis.ResponseError, match=r"^BACKLOG .*tokyo"):
        fill()
    last = paris.get("last")
    assert paris.info("causal")["link0"]["kept_bytes"] > 500_000
    mixed = paris.pipeline(transaction=False).delete("a").set("a", 2).publish("chat", 1).incr("a").unlink("b")
    assert [str(each)[:7] for each in mixed.execute(raise_on_error=False)] == ["1", "BACKLOG", "0", "BACKLOG", "1"]
    assert paris.eval("return redis.call('del', 'c')", 0) == 1
    with pytest.raises(redis.ResponseError, match="BACKLOG"):
        paris.eval("redis.call('del', 'd') redis.call('set', 'a', 3)", 0)
    paris.config_set("backlog", "1gb")
    assert paris.set("e", 1)
    paris.config_set("backlog", "1mb")
    tokyo = simulated.restart("tokyo").client()
    simulated.advance(3)
    assert paris.info("causal")["accepts_writes"]
    assert not paris.info("causal")["held_messages"]
    assert tokyo.mget("last", *"abcde") == [last, None, None, None, b"1", b"1"]


def test_with_the_policy_evict_the_survivor_of_two_goes_on(simulated):
    paris = simulated.site("paris", "--backlog=1mb", "--backlog-policy=evict").client()
    simulated.site("tokyo").kill()
    simulated.advance(70)
    assert paris.info("causal")["sites"] == 2
    for _ in range(30):
        paris.set("k", bytes(200_000))
        simulated.advance(0.1)
    assert paris.info("causal")["sites"] == 1


@pytest.mark.parametrize("bound", ["1mb", "1gb"])
def test_a_full_disk_is_named_and_makes_a_site_unready_whatever_the_backlog(simulated, bound):
    def fill(times):
        for _ in range(times):
            client.set("k", bytes(200_000))
            simulated.advance(0.1)

    paris = simulated.site("paris", f"--backlog={bound}")
    client = paris.client()
    names = [letter * 200_000 for letter in "abcdefgh"]
    client.mset(dict.fromkeys(names, 1))
    simulated.site("tokyo").kill()
    simulated.advance(11)
    with contextlib.suppress(redis.ResponseError):
        fill(12)
    assert not paris.why_not_ready()
    paris.disk.full = True
    with contextlib.suppress(redis.ResponseError, redis.TimeoutError):
        for name in names:  # removals pass a full backlog
            client.delete(name)
    simulated.advance(5)
    assert "disk" in paris.why_not_ready()
    with pytest.raises(redis.ResponseError, match=r"^MISCONF .*disk"):
        paris.client().set("k", 1)


def test_a_site_that_cannot_list_its_lost_writes_ends_cleanly_and_lists_them_later(simulated):
    paris = simulated.site("paris").client()
    tokyo = simulated.site("tokyo")
    simulated.settle()
    simulated.cut("tokyo", "paris")
    tokyo.client().incr("lost")
    paris.execute_command("CAUSAL", "EVICT", "tokyo")
    no_room = OSError(errno.ENOSPC, "No space left on device")
    with failing_to_sync_lost_writes(no_room):
        simulated.heal()
        simulated.advance(20)
    assert not tokyo.is_running
    assert tokyo.exit_status == 2
    assert "cannot list lost writes" in str(tokyo.error)
    assert "Traceback" not in str(tokyo.log)
    tokyo.start()
    simulated.settle()
    assert tokyo.disk.snapshot()["journal.lost"].count(b'"MULTI"') == 1
    tokyo.client().execute_command("CAUSAL", "LOST", "REPLAY")
    simulated.settle()
    assert paris.get("lost") == b"1"


def test_the_last_site_with_a_write_cannot_leave_it_to_a_joiner(simulated):
    paris, london, tokyo = (simulated.site(name) for name in ("paris", "london", "tokyo"))
    simulated.settle()
    paris.kill()
    tokyo.client().set("k", 1)
    assert london.client().execute_command("CAUSAL", "LEAVE")
    while london.is_running:
        simulated.advance(0.1)
    london.start()  # its join waits for the welcome of paris
    while tokyo.client().info("causal")["sites_connected"] < 2:
        simulated.advance(0.05)
    london.stop()
    with pytest.raises(redis.ResponseError, match="joining or ending"):
        tokyo.client().execute_command("CAUSAL", "LEAVE")
    london.resume()
    simulated.advance(1)  # the join waits for paris a little longer than LEAVE waits for an heir
    assert tokyo.client().execute_command("CAUSAL", "LEAVE")
    simulated.advance(10)
    assert tokyo.exit_status == 0
    paris.start()
    simulated.advance(10)
    assert paris.client().get("k") == b"1"


def test_the_last_two_sites_with_a_write_cannot_leave_at_the_same_moment(simulated):
    paris, london, tokyo = (simulated.site(name) for name in ("paris", "london", "tokyo"))
    simulated.settle()
    paris.kill()
    tokyo.client().set("k", 1)
    simulated.advance(1)
    connections = [site.client().connection_pool.get_connection() for site in (london, tokyo)]
    for connection in connections:
        connection.send_command("CAUSAL", "LEAVE")
    simulated.advance(10)
    assert london.is_running or tokyo.is_running
    paris.start()
    simulated.advance(10)
    assert paris.client().get("k") == b"1"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("cut", ["never", "in time to stay", "too late to stay"])
def test_a_site_that_has_left_lists_exactly_the_writes_that_it_could_not_hand_over(simulated, monkeypatch, cut):
    if cut == "too late to stay":
        monkeypatch.setattr(PREPARE_LEAVE, mock.AsyncMock())
    paris, london, tokyo = (simulated.site(name) for name in ("paris", "london", "tokyo"))
    simulated.settle()
    paris.kill()  # so that nothing is stable
    tokyo.client().incr("n")
    leave = LocalSite.stop

    def write_and_leave(site, **options):
        if cut != "never":
            simulated.partition("tokyo")
        with site.engine.writer.step():
            site.engine.execute_again(Client(site.engine, site.engine.users.default), [b"incr", b"n"])
        leave(site, **options)

    with mock.patch.object(LocalSite, "stop", write_and_leave):
        assert tokyo.client().execute_command("CAUSAL", "LEAVE")
    while tokyo.is_running:
        simulated.advance(1)
    assert tokyo.exit_status == (0 if cut == "never" else 2)
    simulated.heal()
    paris.start()
    simulated.advance(10)
    tokyo.start()
    simulated.advance(10)
    assert bool(tokyo.client().info("causal")["lost_commands"]) == (cut == "too late to stay")
    tokyo.client().execute_command("CAUSAL", "LOST", "REPLAY")
    simulated.settle()
    assert london.client().get("n") == b"2"
