"""Large strings: their pages give what plain bytes would, and a small command neither copies nor stores them."""

import itertools
import random
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from causalcast.store.data.types import pages
from causalcast.store.data.types.pages import PAGE_BYTES, PagedString
from causalcast.store.errors import AbortError
from tests.store.data.schedules import GROUPS, draw, worlds
from tests.store.differential import pair
from tests.store.world import RUNS, World

SIZE = 4_000_000
SMALL_COMMANDS = [
    "getbit k 77",
    "strlen k",
    "getrange k 5 40000",
    "bitfield_ro k get u8 99",
    "bitcount k 10 20",
    "bitpos k 1",
    "type k",
    "setbit k 20000000 1",
    "bitfield k incrby u8 131070 1 get u4 0",
    "setrange k 16380 abcdefgh",
    "append k 0123456789",
    "expire k 1000",
    "persist k",
]
offsets = st.builds(lambda page, byte: max(page * PAGE_BYTES + byte, 0), st.integers(0, 4), st.integers(-2, 2))


@given(offsets, st.lists(st.tuples(offsets, offsets), max_size=5), offsets, offsets)
def test_pages_hold_what_a_buffer_would(size, edits, start, stop):
    rng = random.Random(size)
    buffer = bytearray(rng.randbytes(size))
    paged = PagedString.of(bytes(buffer))
    for offset, length in edits:
        earlier, content, part = paged, bytes(buffer), rng.randbytes(length)
        paged = paged.written(offset, part)
        buffer += bytes(max(offset - len(buffer), 0))
        buffer[offset : offset + length] = part
        assert bytes(earlier) == content
    assert (len(paged), bytes(paged), paged[start:stop]) == (len(buffer), buffer, buffer[start:stop])


def test_every_small_edit_and_slice_is_right_across_sections(limits):
    limits(pages, PAGE_BYTES=2, SECTION_PAGES=2)
    for size, offset, length in itertools.product(range(14), repeat=3):
        content = bytes(range(1, size + 1))
        expected = content[:offset].ljust(offset, b"\0") + b"x" * length + content[offset + length :]
        paged = PagedString.of(content).written(offset, b"x" * length)
        assert (len(paged), bytes(paged)) == (len(expected), expected)
        assert [paged[start:size] + paged[size : start + size] for start in range(14)] == [
            expected[start:size] + expected[size : start + size] for start in range(14)
        ]


def run_plainly(node, line):
    return node(line)


def run_in_a_transaction(node, line):
    return [node(each) for each in ("multi", line, "exec")][-1][0]


def run_in_a_script(node, line):
    return node(f"eval 'return redis.call(unpack(ARGV))' 0 {line}")


def run_and_take_back(node, line):
    with pytest.raises(AbortError), node.engine.atomic():
        raise AbortError(node(line))


@pytest.mark.sampled(3)
@pytest.mark.parametrize("run", [run_plainly, run_in_a_transaction, run_in_a_script, run_and_take_back])
@pytest.mark.parametrize("size", [SIZE, SIZE // 4 - 1], ids=["set as a key", "set as a row"])
def test_a_small_command_neither_copies_nor_stores_a_large_string(run, size):
    world = World(2)
    node = world.nodes[0]
    node("set k", b"\x55" * size)
    node("setrange k", b"%d" % SIZE, b"x")
    world.settle()
    tracemalloc.start()
    try:
        for line in SMALL_COMMANDS:
            assert not isinstance(run(node, line), Exception), line
            world.settle()
            assert tracemalloc.get_traced_memory()[1] < SIZE // 4, line  # a row for the journal would count too
    finally:
        tracemalloc.stop()
    expected = node.content()
    for each in world.nodes:
        each.restart()
        assert each.content() == expected


def test_the_first_edit_after_a_set_stores_only_itself():
    node = World().nodes[0]
    node("set k", bytes(SIZE))
    node.world.settle()
    before = dict(node.state)
    node("setbit k 9 1")
    node("expire k 1000")
    node.world.settle()
    assert sum(len(row) for name, row in node.state.items() if before.get(name) is not row) < 1000


def test_the_rows_of_patches_take_about_the_size_of_their_string():
    node = World().nodes[0]
    for number in range(40):
        node("setrange k 0", bytes([number]) * (SIZE // 4))
        node.world.settle()
        assert sum(map(len, node.state.values())) < 2 * SIZE


@pytest.mark.parametrize("removal", ["del k", "flushall", "set k small"])
def test_a_removal_takes_the_rows_of_settled_patches(removal):
    node = World().nodes[0]
    for number in range(100):
        node(f"set other{number} 1")
    node("setbit k 9000000 1")
    node("setbit k 9 1")
    node.world.settle()
    node(removal)
    node("append k x")
    node.restart()
    assert node("get k") in {b"x", b"smallx"}
    node("del k")
    node.world.settle()
    assert not [name for name in node.state if name[0] == "+"]


@pytest.mark.soak
@pytest.mark.usefixtures("two_databases")
def test_paged_strings_merge_and_restart_as_plain_ones(limits):
    def outcome(rng, world):
        templates = ";".join([*[GROUPS[3]] * 4, GROUPS[0], GROUPS[1], rng.choice(GROUPS), "del K;pexpire K T"])
        replies = []
        for _ in range(150):
            node, line = rng.choice(world.nodes), draw(rng, templates.split(";"))
            if rng.random() < 0.55:
                world.disturb(rng)
            elif rng.random() < 0.2:
                run_and_take_back(node, line)
            else:
                replies.append(str(node(line)))
            if rng.random() < 0.05:
                world.settle()
        world.exchange()
        world.join(world.nodes[0])
        world.nodes[1].restart()
        assert all(node.content() == world.nodes[0].content() for node in world.nodes)
        return replies, world.nodes[0].content()

    plain = [outcome(rng, world) for _, rng, world in worlds(RUNS)]
    limits(pages, MAX_UNPAGED_BYTES=1, PAGE_BYTES=2, SECTION_PAGES=2)
    for seed, rng, world in worlds(RUNS):
        assert outcome(rng, world) == plain[seed], seed


def test_bits_across_pages_are_those_of_redis():
    rng = random.Random(1)

    def offset(unit):
        return b"%d" % (rng.randrange(-7, 7) * PAGE_BYTES * unit + rng.randrange(-9, 9))

    with pair(b"2") as both:
        for filler in (b"\0", b"\xff"):
            both(b"set", b"k", filler * (5 * PAGE_BYTES + 3))
            for _ in range(150):
                bit = rng.choice((b"0", b"1"))
                args = rng.choice(
                    [
                        (b"setbit", b"k", offset(8), bit),
                        (b"bitfield", b"k", b"incrby", b"i16", offset(8), b"77"),
                        (b"bitcount", b"k", offset(8), offset(8), b"bit"),
                        (b"bitpos", b"k", bit, offset(8), offset(8), b"bit"),
                        (b"bitpos", b"k", bit, offset(1)),
                        (b"getrange", b"k", offset(1), offset(1)),
                        (b"bitop", rng.choice((b"xor", b"and")), b"other", b"k", b"other"),
                        (b"bitop", b"not", b"other", b"k"),
                        (b"get", b"other"),
                    ]
                )
                ours, theirs = both(*args)
                assert ours == theirs, args
