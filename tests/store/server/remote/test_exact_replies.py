"""What an exact store answers at a site that lags or is cut off, after a stop, under WATCH and when it is full."""

import itertools
import re

import pytest
import redis

from causalcast.store.engine.homes import versions
from causalcast.store.resp import words
from causalcast.store.table import every_command, find
from causalcast.testing import Cluster
from tests.effort import examples
from tests.store.every_write import DATA, WRITES

NAMES = ("paris", "london", "tokyo")
EXACT = "--exact", ",".join(NAMES)
START = 1_800_000_000


@pytest.fixture
def cluster():
    with Cluster(seed=1, time_of_day=START) as made:
        for name in NAMES:
            made.site(name, *EXACT, "--free", "free:*")
        made.settle()
        made.advance(1)
        yield made


def client(cluster, name):
    """A client whose replies are as they come."""
    made = cluster[name].client(protocol=2, socket_timeout=60)
    made.response_callbacks.clear()
    return made


def ask(session, line):
    try:
        return session.execute_command(*words(line.encode()))
    except redis.RedisError as error:
        return f"{type(error).__name__}: {error}"


def let_tokyo_lag(cluster, seconds=0.3):
    cluster.network.latency_s.update({("paris", "tokyo"): seconds, ("london", "tokyo"): seconds})


# Every reply passes the leader or a barrier

READS = """get s; mget s; strlen s; getrange s 0 -1; substr s 0 -1; lcs s t; getbit s 2; bitcount s; bitpos s 1
    bitfield_ro s get u8 0; exists s; type s; ttl s; pttl s; expiretime s; pexpiretime s; touch s; dump s; keys s
    scan 0 match s count 1000; dbsize; randomkey; object encoding s; object refcount s; object idletime s; object freq s
    memory usage s; hget h f; hmget h f; hgetall h; hkeys h; hvals h; hlen h; hstrlen h f; hexists h f; hscan h 0
    hrandfield h 9; httl h fields 1 f; hpttl h fields 1 f; hexpiretime h fields 1 f; hpexpiretime h fields 1 f
    smembers m; scard m; sismember m a; smismember m a; srandmember m; sscan m 0; sinter m; sunion m; sdiff m
    sintercard 1 m; zcard z; zscore z a; zmscore z a; zrank z a; zrevrank z a; zrange z 0 -1; zrevrange z 0 -1
    zrangebyscore z 0 9; zrevrangebyscore z 9 0; zrangebylex z - +; zrevrangebylex z + -; zcount z 0 9; zlexcount z - +
    zscan z 0; zrandmember z; zunion 1 z; zinter 1 z; zdiff 1 z; zintercard 1 z; llen l; lindex l 0; lrange l 0 -1
    lpos l a; sort_ro l alpha; pfcount p; geopos g a; geohash g a; geodist g a a; georadius_ro g 1 1 9 km
    georadiusbymember_ro g a 9 km; geosearch g frommember a byradius 9 km; xlen x; xrange x - +; xrevrange x + -
    xread streams x 0; xpending x g; xinfo stream x; xinfo groups x; xinfo consumers x g; function list
    function dump; fcall f 0; fcall f 1 free:k; fcall_ro f 1 free:k; sort free:l by nosort get *
    sort_ro free:l by nosort get *; eval "return redis.call('get', 's')" 1 free:k
    eval_ro "return redis.pcall('get', 's')" 1 free:k; eval "return redis.call('keys', 's')" 1 free:k
    eval "return redis.call('sort_ro', KEYS[1], 'by', 'nosort', 'get', '*')" 1 free:l"""
READS = [line.strip() for line in re.split("[;\n]", READS)]
BLOCKING = [
    *(re.sub(r"(?<= )0(?= |$)", "0.01", line.strip()) for line in WRITES if re.match(r" *b[lrz]", line)),
    "xreadgroup group g c block 10 streams x >",
    "xread block 10 streams x 0",
]


def test_the_sweep_has_every_command_that_reads_or_blocks():
    swept = {find(words(line.encode())).name for line in (*READS, *BLOCKING)}
    due = {name for name, entry in every_command().items() if entry.reads or "blocking" in entry.flags}
    assert due - swept <= {"lolwut", "wait", "waitaof", "evalsha_ro"}


def test_a_site_that_is_cut_off_gives_no_reply_from_its_own_data(cluster):
    paris, tokyo = client(cluster, "paris"), client(cluster, "tokyo")
    for line in ("xgroup create x g 0 mkstream", "rpush free:l s", DATA[-1]):
        ask(paris, line)
    ask(tokyo, "config set home-timeout 50")
    cluster.settle()
    cluster.partition("tokyo")
    cluster.advance(30)

    replies = {line: ask(tokyo, line) for line in (*READS, *BLOCKING)}

    assert {line: reply for line, reply in replies.items() if "BusyLoadingError" not in str(reply)} == {}
    assert ask(tokyo, "eval \"return redis.call('incr', KEYS[1])\" 1 free:k") == 1
    assert ask(tokyo, "blpop free:empty 0.01") is None


@pytest.mark.sampled(1)
@pytest.mark.parametrize("line", BLOCKING)
def test_a_blocking_command_at_a_lagging_site_gets_what_was_added_before(cluster, line):
    paris, tokyo = client(cluster, "paris"), client(cluster, "tokyo")
    ask(tokyo, "xgroup create x g 0 mkstream")
    assert ask(tokyo, line) is None
    let_tokyo_lag(cluster)
    for write in ("rpush l a", "zadd z 1 a", "xadd x 1 f v"):
        ask(paris, write)

    assert isinstance(ask(tokyo, line), list | bytes)


def test_reads_of_keys_that_are_not_named_are_fresh_at_a_lagging_site(cluster):
    paris, tokyo = client(cluster, "paris"), client(cluster, "tokyo")
    ask(tokyo, "rpush free:l s")
    let_tokyo_lag(cluster)
    script = "eval \"redis.call('incr', KEYS[1]) return redis.call('get', 's')\" 1 free:calls"
    for value, lines in enumerate((["sort free:l by nosort get *"], [script], ["multi", script, "exec"])):
        ask(paris, f"set s {value}")
        assert [ask(tokyo, line) for line in lines][-1] in (b"%d" % value, [b"%d" % value])
    assert ask(tokyo, "get free:calls") == b"2"  # the attempts without a barrier have left nothing


# Time


@pytest.mark.sampled(1)
@pytest.mark.parametrize("order", examples(gate=[NAMES], full=list(itertools.permutations(NAMES))))
@pytest.mark.parametrize("end", ["terminate", "kill"])
def test_with_right_clocks_no_stop_moves_a_deadline(cluster, order, end):
    paris = client(cluster, "paris")
    for line in ("set code 1 ex 300", f"set offer 1 exat {START + 86_400}", "hsetex h ex 300 fields 1 f 1"):
        ask(paris, line)
    for name in order:
        getattr(cluster[name], end)()
        cluster.advance(10)
    cluster.advance(8 * 3600)
    for name in order:
        cluster[name].start()
        cluster.advance(10)
    cluster.settle()

    for name in NAMES:
        session = client(cluster, name)
        assert [ask(session, "exists code h"), ask(session, "pexpiretime offer")] == [0, 1000 * (START + 86_400)]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("ahead_s", [0, 100, -100])
def test_a_failover_keeps_the_time_to_go_and_moves_deadlines_only_between_clocks_that_differ(cluster, ahead_s):
    cluster["paris"].set_clock(ahead_s)
    let_tokyo_lag(cluster, 0.1)
    cluster.advance(12)
    paris, london = client(cluster, "paris"), client(cluster, "london")
    ask(paris, "set lock 1 ex 200")
    deadline = ask(paris, "pexpiretime lock")
    cluster["paris"].kill()
    ask(london, "set other 1")

    moved = ask(london, "pexpiretime lock") - deadline
    assert 0 <= moved + 1000 * ahead_s <= (200 if ahead_s else 0)


# WATCH


def commits(session, *between):
    ask(session, "watch k")
    for other, line in between:
        ask(other, line)
    return [ask(session, line) for line in ("multi", "set result 1", "exec")][-1] is not None


@pytest.mark.sampled(1)
@pytest.mark.parametrize("name", NAMES)
def test_watch_sees_all_writes_to_its_key_even_undone_ones_and_no_others(cluster, name):
    paris, session = client(cluster, "paris"), client(cluster, name)
    ask(paris, "set k 1")
    let_tokyo_lag(cluster)
    assert commits(session)
    assert commits(session, (paris, "set other 1"))
    assert not commits(session, (paris, "set k 2"), (paris, "set k 1"))
    assert not commits(session, (paris, "flushall"), (paris, "set k 1"))


@pytest.mark.parametrize(("written", "reply"), [("k", None), ("other", [1])])
def test_the_leader_sees_a_change_that_is_undone_while_exec_is_on_its_way(cluster, written, reply):
    paris = client(cluster, "paris")
    ask(paris, "mset k 1 other 1")
    connection = client(cluster, "tokyo").connection_pool.get_connection()
    for line in ("watch k", "multi", "incr result"):
        connection.send_command(*line.split())
        connection.read_response()
    cluster.link("tokyo", "paris", round_trip=0.8)
    connection.send_command("exec")
    cluster.advance(0.1)  # the request has left tokyo
    for value in (2, 1):
        ask(paris, f"set {written} {value}")

    assert connection.read_response() == reply


def test_of_transactions_in_one_entry_only_the_first_commits(cluster):
    sessions = [client(cluster, "tokyo") for _ in range(3)]
    connections = [each.connection_pool.get_connection() for each in sessions]
    for lines in (["watch k"], ["multi", "incr k"], ["exec"]):
        for connection, line in itertools.product(connections, lines):
            connection.send_command(*line.split())
        replies = [connection.read_response() for connection, _ in itertools.product(connections, lines)]
    assert sorted(replies, key=bool) == [None, None, [1]]


def test_the_record_of_writes_is_bounded_and_never_misses_one(limits):
    limits(versions, REMEMBERED_KEYS=3)
    recent = versions.RecentWrites((0, 0))
    last = {}
    for number in range(1, 60):
        name = b"%d" % (number * number % 17)
        recent.record((0, number), [name], flushes=False)
        last[name] = number
        for (each, written), since in itertools.product(last.items(), range(number + 1)):
            if written > since or since >= number - 2:
                assert recent.may_have_written(each, (0, since)) == (written > since)
    assert recent.may_have_written(b"never", (0, 1))


# Changes of the table, and memory


@pytest.mark.sampled(1)
@pytest.mark.parametrize("change", ["causal free cache:*", "causal home lock:* paris", "causal home free:* ''"])
def test_a_change_beside_a_site_that_hangs_is_refused_and_stops_nothing(cluster, change):
    paris = client(cluster, "paris")
    cluster["tokyo"].stop()
    cluster.advance(1)

    assert "tokyo does not answer" in ask(paris, change)
    assert [ask(paris, "set k 1"), ask(paris, "get k")] == [b"OK", b"1"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("old", "new"), [("exact", "free"), ("free", "exact")])
@pytest.mark.parametrize("name", ["paris", "tokyo"])
def test_a_full_store_evicts_the_idle_keys_whether_exact_or_free(cluster, old, new, name):
    for each in NAMES:
        ask(client(cluster, each), "config set maxmemory 2mb maxmemory-policy allkeys-lru")
    session = client(cluster, name)
    for number in range(110):
        session.set(f"{old}:{number}", bytes(20_000))
    cluster.advance(5)
    for number in range(20):
        session.set(f"{new}:{number}", bytes(20_000))
        cluster.advance(0.2)

    assert len(ask(session, f"keys {new}:*")) >= 18
    assert ask(session, "dbsize") <= 105
