"""The compiled core against plain Python: the same commands and schedules give the same replies, messages and rows."""

import os
import random
import re
import shutil
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

from causalcast.store import compiled, primitives
from causalcast.store.resp import encode
from fuzz import core
from harness.limits import set_limits
from tests.store import drawn
from tests.store.world import RUNS, World

ROOT = Path(__file__).parents[2]
needs_both = pytest.mark.skipif(not compiled.in_use(), reason="the core is not compiled: make compile")
LIMITS = [str(number) for number in (2**62, 2**63 - 1, 2**63, -(2**62), -(2**63))]
EDGES = {
    "V": [*LIMITS, "ab" * 20, "ba" * 40, "c" * 255, "d" * 256, "e" * 4096],
    "F": [*LIMITS, "1e308", "5e-324"],
    "D": ["*", "*", "*", f"{2**63}-{2**63}", f"{2**64 - 1}-*"],
    **dict.fromkeys("INT", LIMITS),
}
"""Values at which integers of C or the fields of a packed row end, and IDs that the clock gives."""
VALUES = {letter: [*usual, *EDGES.get(letter, ())] for letter, usual in drawn.VALUES.items()}


def transcript(seed):
    rng, world = random.Random(seed), World(3)
    templates = ";".join([drawn.COMMON, "pexpire K N", *[rng.choice(drawn.GROUPS)] * 5, rng.choice(drawn.GROUPS)])
    for node in world.nodes:
        node.client.resp3 = rng.random() < 0.5
    for _ in range(6):
        writers = rng.sample(world.nodes, rng.choice((1, 1, 3)))
        for _ in range(25):
            node, args = rng.choice(writers), drawn.draw(rng, rng.choice(templates.split(";")), VALUES)
            if rng.random() < 0.1:
                args = [b"eval", drawn.RELAY, b"0", *args]
            yield args, encode(node("", *args), node.client.resp3)
            if rng.random() < 0.15:
                world.disturb(rng)
        world.exchange()
        yield [(sorted(node.content().items()), sorted(node.state.items())) for node in world.nodes]
    yield [[payload for _, payload in log] for log in world.logs]


def output(*arguments, cwd=ROOT, **variables):
    environment = os.environ | {"PYTHONHASHSEED": "1"} | variables
    done = subprocess.run([sys.executable, *arguments], cwd=cwd, env=environment, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode().splitlines()


@needs_both
@pytest.mark.soak
def test_both_builds_give_the_same_replies_messages_and_rows():
    fast, plain = (output("-m", __name__, CAUSALCAST_PURE=pure) for pure in "01")
    assert (fast[0], plain[0], len(fast)) == ("True", "False", len(plain))
    for ours, theirs in zip(fast[1:], plain[1:], strict=True):
        assert ours == theirs


def test_numbers_that_handlers_compute_may_pass_64_bits():
    world = World()
    (node,) = world.nodes
    assert node("xadd s * f v") == b"%d-0" % world.now
    node("mset a", b"ab" * 100, b"b", b"ba" * 100)
    assert node("lcs a b len") == 199


def test_damaged_requests_and_rows_do_no_harm_and_primitives_equal_their_twins():
    for seed in range(10 * RUNS):
        core.run(seed)


@needs_both
def test_a_core_that_was_built_from_other_sources_is_not_used(tmp_path):
    shutil.copytree(ROOT / "src", tmp_path / "src", ignore=shutil.ignore_patterns("audit", "results"))
    asking = "-c", "from causalcast.store import compiled, primitives; print(compiled.core(), primitives.COMPILED)"
    assert output(*asking, cwd=tmp_path / "src") == ["compiled True"]
    with (tmp_path / "src/causalcast/store/resp.py").open("a") as source:
        source.write("# mended\n")
    assert output(*asking, cwd=tmp_path / "src") == ["python False"]


if __name__ == "__main__":
    set_limits(MAX_PACKED_ELEMENTS=3, CHUNK_ELEMENTS=2, MAX_OPEN_CHUNKS=1)
    print(primitives.COMPILED)
    for seed in range(RUNS):
        for step in transcript(seed):
            print(seed, repr(step)[:200], zlib.crc32(repr(step).encode()))


def test_the_core_puts_the_types_of_an_except_clause_in_parentheses():
    # Cython reads `except A, B:` as `except A as B:`, so the compiled core would not catch B.
    bare = [
        f"{name}: {line.strip()}"
        for name, source in compiled.modules().items()
        for line in source.read_text(encoding="utf-8").splitlines()
        if re.match(r"\s*except [\w.]+,", line)
    ]
    assert bare == [], "write `except (A, B):  # fmt: skip`"
