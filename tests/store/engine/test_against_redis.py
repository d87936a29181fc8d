"""Random commands to an engine and to `redis-server`: the same replies, errors included."""

from __future__ import annotations

import io
import random
import socket

import pytest

from causalcast.store.resp import encode, quoted
from harness.store_sites import redis_server
from tests.store.drawn import COMMON, GROUPS, RELAY, UNORDERED, draw
from tests.store.world import RUNS, World


def read(stream):
    line = stream.readline()
    if line[0] in b"*~%":
        return line, [read(stream) for _ in range(int(line[1:]) * (1 + (line[:1] == b"%")))]
    return line, stream.read(int(line[1:]) + 2) if line[0] in b"$=" and line[1:2] != b"-" else b""


@pytest.mark.soak
@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_random_commands_get_the_replies_of_redis(protocol):
    world = World()
    node, differences = world.nodes[0], {}
    with redis_server() as port, socket.create_connection(("127.0.0.1", port)) as link, link.makefile("rb") as replies:

        def both(*args):
            link.sendall(encode(args))
            return read(io.BytesIO(encode(node("", *args), node.client.resp3))), read(replies)

        if b"redis_version:7.0." not in both(b"info", b"server")[1][1]:
            pytest.skip("other versions than Redis 7.0 print floats and errors differently")
        both(b"hello", protocol)
        for seed in range(RUNS):
            rng = random.Random(seed)
            templates = ";".join([COMMON, *[rng.choice(GROUPS)] * 5, rng.choice(GROUPS)]).split(";")
            both(b"flushall")
            for _ in range(150):
                args = draw(rng, rng.choice(templates))
                ours, theirs = both(*args) if rng.random() < 0.9 else both(b"eval", RELAY, b"0", *args)
                if args[0] in UNORDERED:
                    ours, theirs = ((head, sorted(body)) for head, body in (ours, theirs))
                if ours == theirs and args[1:] and ours[0][:1] != b"-" and rng.random() < 0.2:
                    ours, theirs = both(b"command", b"getkeysandflags", *args)
                if ours != theirs:
                    differences[args[0]] = f"seed {seed}: {quoted(args)}: {ours}, not {theirs}"
                    break
                if rng.random() < 0.2:
                    node.stabilize()
    assert not differences, "\n".join(differences.values())
