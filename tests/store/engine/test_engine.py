"""One engine: limits, scripts, rights, memory, cursors and formats."""

import contextlib
import gc
import random
import re
import tracemalloc
from importlib import resources
from pathlib import Path

import msgspec
import pytest
from lupa.lua51 import LuaError, LuaRuntime

import causalcast
from causalcast.runtime.transport.address import is_loopback
from causalcast.store import compiled
from causalcast.store.config import POLICIES
from causalcast.store.data.operations import NEVER, Put, unpack
from causalcast.store.engine.access.acl import Users
from causalcast.store.engine.client import Block, Wait
from causalcast.store.errors import AbortError, ReplyError, StoreError, TooLargeError
from causalcast.store.numbers import INT_MAX, INT_MIN
from causalcast.store.resp import encode
from causalcast.store.table import every_command
from tests.store.world import ROSTER, RUNS, World


@pytest.fixture
def node():
    return World(payload_limit=2**20).nodes[0]


@pytest.mark.sampled(6)
@pytest.mark.parametrize(
    "body",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function f() while true do end end while true do xpcall(f, f) end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do redis.pcall('incr', 'n') end",
        "string.find(string.rep('a', 300), string.rep('a*', 30) .. 'b')",
        "string.rep('a', 1e7):gsub('(.-),', '')",
        "for _ in string.rep('a', 60):gmatch(string.rep('a?', 60) .. 'b') do end",
        "string.find(string.rep('a', 1e7), string.rep('a', 1e6) .. 'b', 1, true)",
        "string.match(string.rep(' ', 1e6) .. 'x', '^%s*(.-)%s*y')",
        "cjson.decode('[' .. string.rep('[],', 1e7) .. '1]')",
        "cmsgpack.unpack('\\221\\1\\0\\0\\0' .. string.rep('\\144', 2 ^ 24))",
        "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
        "local t = {} for i = 1, 60 do t = {t, t, t, t, t} end cmsgpack.pack(t)",
        "string.rep('x', 1e9)",
        "local s = 'x' while true do s = s .. s end",
        "local t = {string.rep('x', 1e5)} for i = 1, 60 do t = {t, t} end return t",
        "redis.pcall('set', 'large', string.rep('x', 2e6))",
    ],
)
def test_a_script_past_a_limit_is_ended_and_leaves_nothing(node, body):
    node("config set script-time-limit 30")
    node("rpush k a b")
    before = node.content()
    assert isinstance(node("eval", f"redis.call('del', 'k') {body}".encode(), b"0"), AbortError)
    assert (node.content(), node("eval 'return 1' 0")) == (before, 1)


def test_the_plain_core_gives_scripts_more_time_and_its_error_names_the_compiled_one(node):
    is_plain = not compiled.in_use()
    assert node.engine.config.script_time_limit == (10_000 if is_plain else 1000)
    node("config set script-time-limit 30")
    assert ("compiled core" in str(node("eval 'while true do end' 0"))) == is_plain


def test_the_rehearsal_of_a_pattern_ends_where_lua_does():
    lua, rng, matches = LuaRuntime(), random.Random(1), 0
    find = lua.eval("string.find")
    source = resources.files("causalcast.store.lua").joinpath("patterns.lua").read_text()
    _, match_end = lua.execute(source, lua.eval("function() end"), 0)
    pieces = [*"aab.*+-?$^()", "(a*)", "(.-)", "()", "%1", "%a", "%-", "[ab]", "[^a]", "[]%]]", "%bab", "%f[b]"]
    for _ in range(100 * RUNS):
        text = "".join(rng.choices("aaabb-$^]*", k=rng.randrange(9)))
        pattern = "".join(rng.choices(pieces, k=rng.randrange(6)))
        try:
            found = find(text, pattern)
        except LuaError:
            continue
        if re.search(r"[*+?%.[-]", pattern):
            matches += bool(found)
            for left_to_c in (0, 15, 1000):
                assert match_end(text, pattern, left_to_c) == (found and found[1] + 1), (text, pattern)
    assert matches > 10 * RUNS


def test_a_pattern_cannot_overflow_the_stack(node):
    assert "too complex" in str(node("eval", b"return string.find('', string.rep('a*', 1000))", b"0"))


def test_a_script_has_only_the_clock_of_the_operating_system(node):
    assert node("eval", b"local all = {} for name in pairs(os) do all[#all + 1] = name end return all", b"0") == [
        b"clock"
    ]


@pytest.mark.parametrize("name", ["io", "require", "dofile", "load", "debug", "python", "getfenv", "newproxy"])
def test_a_script_has_no_way_out(node, name):
    for body in (f"return {name}", f"return loadstring('return {name}')()"):
        assert "nonexistent global" in str(node("eval", body.encode(), b"0"))


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ('cjson.encode(cjson.decode(\'[1.5,null,{"a":"/"},true]\'))', b'[1.5,null,{"a":"\\/"},true]'),
        ("{cmsgpack.unpack(cmsgpack.pack({1, '\\255'}, 2))}", [[1, b"\xff"], 2]),
        ("{struct.unpack('>hBc0s', struct.pack('>hBc0s', -2, 2, 'ab', 'c'))}", [-2, b"ab", b"c", 8]),
        ("{bit.tohex(bit.ror(1, 1)), bit.arshift(-8, 1)}", [b"80000000", -4]),
        ("type(select(2, pcall(cjson.decode, '{')))", b"string"),
        ("redis.call('rpush', 'k', unpack(cjson.decode('[' .. string.rep('1,', 7998) .. '1]')))", 7999),
        ("select(2, string.rep('ab, ', 2e4):gsub('(%a+),%s*', '%1'))", 20_000),
        ("(pcall(rawset, redis, 'call', 1))", None),
        ("(loadstring(string.dump(function() end))) == nil", 1),
    ],
)
def test_the_libraries_of_scripts(node, body, expected):
    assert node("eval", f"return {body}".encode(), b"0") == expected


def test_a_write_larger_than_a_message_is_one_error(node):
    half = bytes(600_000)
    for words in (("multi",), ("set a", half), ("set b", half)):
        node(*words)
    for words in (("exec",), ("set k", half * 2), ("mset a", half, b"b", half)):
        assert isinstance(node(*words), TooLargeError)
    assert "a string has at most" in str(node("setbit k 4000000000 1"))
    assert not node.content()


@pytest.mark.parametrize("policy", POLICIES[1:])
def test_eviction_keeps_memory_near_its_limit(node, policy):
    node(f"config set maxmemory 50k maxmemory-policy {policy}")
    node("set hot 1")
    for number in range(600):
        node.world.now += 10
        assert node(f"set k{number} v ex 1000") == "OK"
        node("get hot")
    assert 45_000 < node.engine.used_memory < 51_000
    assert node("exists hot") or policy == "allkeys-random"


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
def test_eviction_follows_the_keys_from_one_database_to_another(node, policy):
    node(f"config set maxmemory 20k maxmemory-policy {policy}")
    for database in (3, 0, 15):
        node(f"select {database}")
        for number in range(300):
            node.world.now += 10
            assert node(f"set k{number} v ex 1000") == "OK"
        assert [db.number for db in node.engine.databases if db.values] == [database]


def test_eviction_finds_its_keys_among_many_of_another_home():
    world = World(2)
    node, home = world.nodes
    for number in range(300):
        home(f"set home:{number} v")
    world.exchange()
    node.engine.homes.directory.restore([(b"home:*", home.name)], covers_tags=False)
    node(f"config set maxmemory {node.engine.used_memory * 4 // 3} maxmemory-policy allkeys-lru")
    assert {node(f"set k{number} v") for number in range(600)} == {"OK"}
    assert len(node("keys home:*")) == 300


def test_a_full_site_refuses_clients_and_applies_other_sites():
    world = World(2)
    full, other = world.nodes
    full("config set maxmemory 1")
    other("set k 1")
    world.exchange()
    assert (str(full("set l 1"))[:3], full("get k"), full("del k")) == ("OOM", b"1", 1)


def test_a_scan_finds_every_key_that_stays(node):
    rng, found, cursor = random.Random(1), set(), None
    for number in range(600):
        node(f"set {number} 1")
    while cursor != b"0":
        cursor, keys = node("scan", cursor or b"0")
        found.update(map(int, keys))
        for _ in range(5):
            node(f"del {rng.randrange(1, 600, 2)}")
            node(f"incr {rng.randrange(900)}")
        node.stabilize()
        node("scan 0")
    assert found >= set(range(0, 600, 2))


@pytest.mark.parametrize("size", [0, 1, 63, 700])
@pytest.mark.parametrize("count", [1, 10, 5000])
def test_a_scan_of_keys_at_rest_gives_each_once_in_steps_of_its_count(node, size, count):
    for number in range(size):
        node(f"set {number} 1")
    found, cursor = [], None
    while cursor != b"0":
        cursor, keys = node("scan", cursor or b"0", b"count", b"%d" % count)
        assert len(keys) == count or (cursor == b"0" and len(keys) < count)
        found += map(int, keys)
    assert sorted(found) == list(range(size))


def test_every_key_can_be_the_random_one(node):
    for number in range(100):
        node(f"set {number} 1")
    assert len({node("randomkey") for _ in range(5000)}) == 100


@pytest.mark.parametrize(
    "step",
    [
        lambda node: node("scan 0"),
        lambda node: node("randomkey"),
        lambda node: node("set new 1"),
        lambda node: node.give_some(10),
    ],
    ids=["scan", "randomkey", "eviction", "join"],
)
def test_a_step_over_a_large_database_copies_few_of_its_names(node, step):
    size = 20_000
    node("mset", *(word for number in range(size) for word in (b"%07d" % number, b"v")))
    node(f"config set maxmemory-policy allkeys-lru maxmemory {node.engine.used_memory - 1}")
    node.flush()
    tracemalloc.start()
    step(node)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 8 * size / 2  # half a list of all names


@pytest.mark.sampled(2)
@pytest.mark.parametrize("line", ["set K v", "hset K f v", "sadd K m", "append K v"])
def test_plain_keys_give_the_garbage_collector_no_work(node, line):
    def tracked():
        node.world.settle()
        gc.collect()
        return sum(type(each) is not dict for each in gc.get_objects())  # from 3.14 on, every dict is tracked

    before = tracked()
    for number in range(2000):
        node(line.replace("K", str(number)))
    assert tracked() - before < 1000


def test_rights_hold_for_commands_keys_channels_and_scripts(node):
    node("acl setuser app on >pw ~app:* %R~shared:* &news +@all -@admin -flushall")
    node("auth app pw")
    for line in ("set app:k 1", "get shared:k", "copy shared:k app:k", "publish news x"):
        assert not isinstance(node(line), ReplyError), line
    for line in (
        *(
            "get k",
            "set shared:k 1",
            "rename app:k k",
            "zunionstore app:z 1 k",
            "sort app:l store k",
            "sort app:l get *",
        ),
        *("xread streams k 0", "psubscribe n*", "flushall", "causal leave", "eval \"redis.call('get', 'k')\" 0"),
    ):
        assert "permissions" in str(node(line)), line


def test_beyond_loopback_every_user_needs_a_password(tmp_path):
    assert [is_loopback(host) for host in ("127.0.0.1", "::1", "0.0.0.0", "", "paris")] == [True] * 2 + [False] * 3
    file = tmp_path / "users"
    file.touch(0o600)
    file.write_text("user app on >pw ~a* +get (~b* +set)\n")
    with pytest.raises(StoreError, match="'default' has no password"):
        Users(file=file, exposed=True)
    users = Users(file=file)
    users.default.change([b"off"])
    users.save()
    assert Users(file=file, exposed=True).by_name[b"app"].line() == users.by_name[b"app"].line()


def test_a_message_may_grow_within_its_format_and_another_format_is_refused():
    grown = msgspec.msgpack.encode([1, 0, 1, [[0, "Ak", b"v", NEVER, "later"]], b"", [], "later"])
    assert unpack(b"\1" + grown, "tokyo").operations == [Put("Ak", b"v")]
    with pytest.raises(StoreError, match="tokyo writes store format 5, and this site reads format 4"):
        unpack(b"\5" + grown, "tokyo")


def test_the_rows_and_messages_of_format_1_keep_their_meaning():
    """The file holds one site's rows in mid-conflict, and all messages so far. It must never be written again."""
    state, messages, content = msgspec.msgpack.decode(Path(__file__).with_name("format_1.msgpack").read_bytes())
    world = World(3)
    restarted, _, receiver = world.nodes
    restarted.state = state
    restarted.start()
    for origin, counts, payload in messages:
        slot = ROSTER.slots[origin]
        world.logs[slot].append((causalcast.Tag(origin, counts[slot], (), tuple(counts), ROSTER), payload))
    receiver.catch_up()
    for node in (restarted, receiver):
        assert msgspec.msgpack.decode(msgspec.msgpack.encode(node.content())) == content


def test_no_arguments_make_a_command_fail_with_anything_but_a_reply():
    rng, world = random.Random(1), World(2, payload_limit=2**20)
    pool = b"s h u z l x 0 1 2 -1 * ( inf 1e400 1e4000 \xff count limit rank by get ex left streams i64 set".split()
    pool += [b"", b"%d" % INT_MAX, b"%d" % INT_MIN, b"9" * 5000]
    needing_a_site = re.compile(
        "info|wait|shutdown|(bg|last)?save|p?sync|causal.(evict|leave|differences|resync|lost|moved)|client.pause"
    )
    node = world.nodes[0]
    for name, entry in every_command().items():
        for line in (
            "reset",
            "flushall",
            "set s 1",
            "hset h 1 1",
            "sadd u 1",
            "zadd z 1 1",
            "rpush l 1",
            "xadd x 1 f 1",
        ):
            node(line)
        for _ in range(0 if needing_a_site.fullmatch(name) else RUNS // 2):
            count = max(abs(entry.arity) - len(name.split("|")), 0) + (entry.arity < 0) * rng.randrange(4)
            args = [rng.choice(pool[:9] if rng.random() < 0.6 / (at + 1) else pool) for at in range(count)]
            reply = node(name.replace("|", " "), *args)
            assert isinstance(reply, Block | Wait) or encode(reply)
        world.exchange()
        assert node.content() == world.nodes[1].content(), name


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_password_and_acl_files_may_be_saved_on_windows(tmp_path, encoding):
    def users(encoding, newline):
        for name, text in (("password", "sésame\n"), ("acl", "user app on >clé ~* +get\n\n")):
            (tmp_path / name).touch(0o600)
            (tmp_path / name).write_text(text, encoding, newline=newline)
        return [user.line() for user in Users(tmp_path / "password", tmp_path / "acl").by_name.values()]

    assert users(encoding, "\r\n") == users("utf-8", "\n")


def test_a_busy_counter_stays_small_and_exact_between_passes():
    world = World(2)
    world.never_settling = {0, 1}
    for turn in range(40):
        assert [node("incr k") for node in world.nodes] == [2 * turn + 1] * 2
        world.settle()
    for node in world.nodes:
        assert max(map(len, node.state.values())) < 200
        node.restart()
        assert node("get k") == b"80"


def test_published_messages_wait_in_memory_beyond_their_allowance_and_keep_their_order():
    world = World(2)
    node, outbox = world.nodes[0], world.nodes[0].engine.pubsub.outbox

    def sent():
        node.flush()
        return [each.message for _, payload in world.logs[0] for each in unpack(payload, "a").operations]

    outbox.allowance = 1
    for text in "123":
        node(f"publish c {text}")
        world.now += 40_000
    with contextlib.suppress(InterruptedError), node.engine.atomic():
        node("publish c undone")
        raise InterruptedError
    outbox.drop_old()
    outbox.release()
    assert (sent(), outbox.dropped) == ([b"1"], 1)
    world.settle()
    node("publish c 4")
    outbox.allowance = 100
    outbox.release()
    assert sent() == [b"1", b"3", b"4"]
