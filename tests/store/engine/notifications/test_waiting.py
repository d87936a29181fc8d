"""A write wakes the clients that it serves, and not all that wait. A message meets only the patterns that may match."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from causalcast.store.engine.client import Block, Client
from causalcast.store.patterns import PatternIndex, matcher
from causalcast.store.resp import words
from tests.store.world import World


class Worker(Client):
    """A client that sends one blocking command, and counts how often that runs again."""

    def __init__(self, node, line):
        Client.__init__(self, node.engine, node.engine.users.default)
        self.args, self.woken, self.reply = words(line.encode()), 0, None
        self.engine.waiting.block(self, self.engine.execute(self, self.args))

    def wake(self, key):
        self.woken += 1
        reply = self.engine.execute_woken(self, self.args, key)
        if isinstance(reply, Block):
            self.engine.waiting.block(self, reply)
        else:
            self.reply = reply
            self.engine.waiting.unblock(self)


@pytest.fixture
def node():
    return World().nodes[0]


def served(workers):
    return [number for number, worker in enumerate(workers) if worker.reply]


@pytest.mark.parametrize(
    ("wait", "write"),
    [
        ("blpop other k 0", "lpush k job"),
        ("blmove k done left left 0", "rpush k job"),
        ("bzpopmin k 0", "zadd k 1 job"),
        ("xreadgroup group g c block 0 streams s >", "xadd s * f v"),
    ],
)
def test_a_write_wakes_at_most_one_worker_more_than_it_serves(node, wait, write):
    node("xgroup create s g $ mkstream")
    workers = [Worker(node, wait) for _ in range(50)]
    for _ in range(3):
        node(write)
    assert served(workers) == [0, 1, 2]
    assert sum(worker.woken for worker in workers) <= 6


def test_each_group_and_every_plain_reader_gets_an_entry(node):
    node("xgroup create s g $ mkstream")
    node("xgroup create s h $")
    lines = ["xreadgroup group g c block 0", "xreadgroup group h c block 0"] * 2
    workers = [Worker(node, f"{line} streams s >") for line in lines]
    workers += [Worker(node, f"xread block 0 streams s {start}") for start in ("9-9", "$", "$")]
    node("xadd s 1-1 f v")
    assert served(workers) == [0, 1, 5, 6]
    node("del s")
    assert [str(worker.reply)[:7] for worker in workers[2:5]] == ["NOGROUP", "NOGROUP", "None"]


def test_a_worker_for_another_type_holds_nobody_up(node):
    workers = [Worker(node, line) for line in ("bzpopmin k 0", "blpop k 0", "blpop k 0")]
    node("rpush k a b c")
    assert served(workers) == [1, 2]


pieces = st.lists(st.sampled_from([b"a", b"b", b"*", b"?", b"[ab]", b"\\", b"[", b"\n"]), max_size=4).map(b"".join)


@given(st.lists(pieces, unique=True), st.integers(0, 3), pieces)
def test_an_index_finds_the_patterns_that_match(patterns, removed, text):
    index = PatternIndex()
    for pattern in patterns:
        index.add(pattern)
    for pattern in patterns[:removed]:
        index.remove(pattern)
    assert index.matching(text) == [pattern for pattern in patterns[removed:] if matcher(pattern)(text)]
