"""The benchmark of commands covers the whole table, and its cases are requests that a site takes."""

from fnmatch import fnmatchcase
from itertools import chain

from benchmarks.bench_commands import requests_of
from benchmarks.store.command_cases import ONCE, REPEATED, WITHOUT_CASE, filling
from causalcast.store.errors import ReplyError
from causalcast.store.table import every_command, find
from tests.store.world import World

SIZE = 600
LINES = [*chain.from_iterable(REPEATED.values()), *ONCE]
PATTERNS = " ".join(WITHOUT_CASE.values()).split()


def requests(line):
    return [[word.encode() for word in words] for words in requests_of(line, SIZE, 0)]


def test_each_command_has_a_case_or_a_reason():
    World(1)  # a site enters the commands
    measured = {find(words).name for line in LINES for words in requests(line)}
    excused = {name for name in every_command() for pattern in PATTERNS if fnmatchcase(name, pattern)}
    assert every_command().keys() - measured - excused == set(), "add to tools/benchmarks/store/command_cases.py"
    assert [each for each in PATTERNS if not any(fnmatchcase(name, each) for name in excused - measured)] == []


def test_no_case_is_refused():
    (node,) = World(1).nodes
    fills = ([word if isinstance(word, bytes) else str(word).encode() for word in words] for words in filling(SIZE))
    for name, *arguments in chain(fills, *map(requests, LINES)):
        if name != b"INFO":  # it needs a server
            assert not isinstance(reply := node(name.decode(), *arguments), ReplyError), (name, reply)
