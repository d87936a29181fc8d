"""The libraries of scripts give what those of a real Redis give."""

import json
import math
import random
import struct

import pytest

from tests.store import differential
from tests.store.world import World

NUMBERS = [0, -0.0, 1, -1, 0.5, 1.5, 2.5, -2.5, 0.1, 1e-40, 1e-320, 1e15, 3.5e38, 1e300, 16777217, 123456.789]
EDGES = [2**power + step for power in (5, 7, 8, 15, 16, 31, 32, 50) for step in (-1, 0, 1)]
NUMBERS += EDGES + [-each for each in EDGES]
TEXTS = ["", "a/b", 'q"\\\n\0\x7f', "é€😀", "[]^_%-", "x" * 31, "x" * 32, "x" * 256, "x" * 70_000]
ODD_JSON = [
    "",
    " ",
    "[1,]",
    "[1 2]",
    '{"a" 1}',
    '{"a":1,}',
    "{1:2}",
    '"abc',
    '"\\x"',
    '"\\ud800"',
    "[01]",
    "0x1F",
    "+1",
]
ODD_JSON += [
    "-",
    "1e",
    "1.",
    "[1.5e+3 , -0]",
    "nul",
    "tru",
    "1 2",
    '{ "a\\n" : [ ] }',
    "[" * 1001,
    '"\xff\t"',
    "]",
    "[inf]",
]
ODD_JSON += ["[18446744073709551615]", "[1" + "0" * 30 + "]", "[1e999]", '{"a":null,"a":1}', "[" * 900 + "]" * 900]
ODD_JSON += ['{"a":.5}', '{"a":1.2.3}', '{"a":01}', '{"a":1e2}', '{"a":', '{"a":"b"', '{"a":"b" ,"c":false}']


@pytest.fixture(scope="module")
def agree():
    with differential.pair(b"2") as both:

        def check(script, *arguments):
            guarded = f"local function body() {script} end return {{pcall(body)}}"
            words = (each if isinstance(each, bytes) else str(each).encode() for each in arguments)
            ours, theirs = both(b"eval", guarded.encode(), b"0", *words)
            assert ours == theirs, (script, str(arguments)[:200])

        yield check


def document(rng, depth=0):
    sort = rng.randrange(5 if depth < 3 else 3)
    if sort < 3:
        return rng.choice((NUMBERS, TEXTS[:-1], (True, False, None))[sort])
    values = [document(rng, depth + 1) for _ in range(rng.choice((0, 1, 3, 17)))]
    return values if sort == 3 else {rng.choice(TEXTS[:5]) + str(rng.randrange(9)): each for each in values}


def test_documents_pass_through_json_and_messagepack(agree):
    rng = random.Random(1)
    for value in [*NUMBERS, *TEXTS, *(document(rng) for _ in range(60))]:
        text = json.dumps(
            [value] * rng.choice((1, 2)),
            ensure_ascii=rng.random() < 0.5,
            indent=rng.choice((None, 1)),
            separators=rng.choice(((",", ":"), None)),
        )
        agree("return cjson.encode(cjson.decode(ARGV[1]))", text)
        agree("local p = cmsgpack.pack(cjson.decode(ARGV[1])) return p, cmsgpack.pack(cmsgpack.unpack(p))", text)


def test_a_document_with_more_scalars_than_the_encoder_remembers(agree):
    fill = "local t = {} for i = 1, 3000 do t[i] = {'a' .. i, i / 7, 'b/' .. i, {n = -i}, true, cjson.null} end"
    agree(f"{fill} return redis.sha1hex(cjson.encode(cjson.decode(cjson.encode(t))))")


def test_odd_json_is_taken_or_refused_alike(agree):
    for text in ODD_JSON:
        agree("local value = cjson.decode(ARGV[1]) return {cmsgpack.pack(value)}", text.encode("latin-1"))


@pytest.mark.parametrize(
    "expression",
    [
        "cjson.encode({[1] = 1, [4] = 2})",
        "cjson.encode({[1] = 1, [40] = 2})",
        "cjson.encode({1, 2, [1.5] = 3})",
        "cjson.encode({[true] = 1})",
        "cjson.new().encode({1, cjson.new().null})",
        "cjson.new().new().decode('[1, [2]]')",
        "(function(own) own.encode_number_precision(3) return own.encode(1 / 3), cjson.encode(1 / 3) end)(cjson.new())",
        "(function(own) own.encode_max_depth(1) cjson.encode({{}}) return own.encode({{}}) end)(cjson.new())",
        "cjson.encode(math.huge)",
        "cjson.encode(type)",
        "cmsgpack.pack(nil, math.huge, {[1] = 1, [3] = 2}, type)",
        "cmsgpack.unpack('\\146\\1')",
        "cmsgpack.unpack('\\193')",
        "cmsgpack.unpack('\\147\\192\\129\\1\\2' .. cmsgpack.pack(string.rep('x', 2000)))[2]",
        "cmsgpack.unpack('\\146\\214\\255abcd' .. cmsgpack.pack(string.rep('x', 2000)))",
        "cmsgpack.unpack_one('\\1\\2\\3', 1)",
        "cmsgpack.unpack_limit('\\1\\2\\3', 2, 1)",
        "struct.pack('>!4bi2sc2xd', 1, 2, 'abc', 'def', 1.5)",
        "struct.unpack('Bc0s', '\\2abc\\0')",
        "struct.unpack('i', 'abc')",
        "struct.size('!bdh')",
        "struct.pack('q', 1)",
        "bit.bor(1, '2', 4, 8), bit.band(7), bit.tohex(255, -2), bit.tohex(1, 0)",
        "bit.band({}, 1)",
        "string.rep('ab', 10001) == string.rep('abab', 5000) .. 'ab'",
        "string.find(string.rep('ab', 1e6), string.rep('ab', 1e3) .. 'a', -3000, true)",
        "#string.match(string.rep('  a b', 1e5) .. ' ', '^%s*(.-)%s*$')",
        "select(2, string.rep('key=value, ', 1e4):gsub('(.-)=(.-),%s*', '%2'))",
    ],
)
def test_edges(agree, expression):
    agree(f"return (function(...) return {{...}} end)({expression})")


def test_numbers_are_packed_and_their_bits_combined(agree):
    rng = random.Random(1)
    for number in NUMBERS:
        for form in ["f", ">d", *(["b", ">H", "i3", ">I", "l", ">i6"] if abs(number) < 2**63 else [])]:
            script = "local p = struct.pack(ARGV[1], ARGV[2]) return p, struct.pack('d', (struct.unpack(ARGV[1], p)))"
            agree(script, form, number)
    small = [each for each in NUMBERS if abs(each) < 2**51]
    names = "band bor bxor lshift rshift arshift rol ror bnot bswap tobit"
    for _ in range(200):
        pair = (rng.choice((rng.choice(small), rng.getrandbits(32))) for _ in range(2))
        agree(f"return {', '.join(f'bit.{name}(ARGV[1], ARGV[2])' for name in names.split())}", *pair)
    for data in (struct.pack("d", math.inf), *(rng.randbytes(8) for _ in range(50))):
        agree("return string.format('%.17g %.17g', struct.unpack('L', ARGV[1]), struct.unpack('d', ARGV[1]))", data)


def test_scripts_pass_numbers_and_block_as_in_redis_7_4():
    node = World().nodes[0]
    for number, text in (("3 / 10", b"0.3"), ("1e15", b"1" + b"0" * 15), ("1e30", b"1e+30")):
        assert node("eval", f"return redis.call('echo', {number})".encode(), b"0") == text
    relay = b"return redis.call(unpack(ARGV))"
    for line in ("blpop k 0", "blmove k l left left 0", "bzpopmin k 0", "xread block 0 streams k $"):
        assert node("eval", relay, b"0", *line.encode().split()) is None
    node("rpush k a")
    assert node("eval", relay, b"0", b"brpop", b"k", b"0") == [b"k", b"a"]
    node.replicas = pytest.fail  # a script does not wait, so it never asks
    assert node("eval", relay, b"0", b"wait", b"1", b"0") == 0


@pytest.mark.parametrize("script", [b"return redis.call('incr', KEYS[1])", b"return redis.call('lpop', KEYS[1], -1)"])
def test_the_interpreter_does_not_grow_with_the_number_of_calls(script):
    node = World().nodes[0]
    sizes = []
    for _ in range(3):
        for _ in range(1000):
            node("eval", script, b"1", b"k")
        sizes.append(node.engine.scripts.memory())
    assert sizes[2] <= sizes[0]


def test_the_time_limit_ends_a_loop_of_long_writes():
    node = World().nodes[0]
    node("config set script-time-limit 20")
    fill = "local t = {} for i = 1, 5000 do t[i] = 'x' end"
    endless = f"{fill} while true do redis.call('sadd', 's', unpack(t)) end"
    assert "script-time-limit" in str(node("eval", endless.encode(), b"0"))
