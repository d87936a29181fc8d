"""This module gives random commands to an engine and to a real server, and finds where the replies differ."""

import contextlib
import io
import random
import re
import socket
import time

from causalcast.store.resp import encode, quoted
from harness.store_sites import redis_server
from tests.store.drawn import COMMON, RELAY, UNORDERED, VALUES, draw
from tests.store.world import World

COORDINATE = re.compile(rb",?(-?\d+\.\d+(?:e[+-]\d+)?)\r\n")


def read(stream):
    line = stream.readline()
    if line[0] in b"*~%":
        return line, [read(stream) for _ in range(int(line[1:]) * (1 + (line[:1] == b"%")))]
    return line, stream.read(int(line[1:]) + 2) if line[0] in b"$=" and line[1:2] != b"-" else b""


def in_substance(args, reply):
    """Return a reply without the text of its error, and without digits that are more than a float needs."""
    head, body = reply
    if isinstance(body, list):
        return head, [in_substance(args, each) for each in body]
    if head[:1] == b"-":
        return head.split()[0], b""
    if args[0].startswith(b"geo") and (number := COORDINATE.fullmatch(body or head)):
        return head[:1], round(float(number[1]), 9)
    return reply


class Pair:
    """An engine and a server that get the same commands."""

    def __init__(self, link, replies):
        self.world, self._link, self._replies = World(), link, replies
        self.node = self.world.nodes[0]

    def __call__(self, *args):
        """Return our reply and theirs."""
        self._link.sendall(encode(args))
        self.world.now = time.time_ns() // 10**6
        return read(io.BytesIO(encode(self.node("", *args), self.node.client.resp3))), read(self._replies)

    def version(self):
        """Return the server's version of Redis, such as `7.0`."""
        return re.search(rb"redis_version:(\d+\.\d+)", self(b"info", b"server")[1][1])[1].decode()

    def differences(self, groups, seeds, values=VALUES, alike=lambda _args, reply: reply):
        """Return a line for each command whose replies have differed. `alike` takes out what may differ."""
        found = {}
        for seed in seeds:
            rng = random.Random(seed)
            templates = ";".join([COMMON, *[rng.choice(groups)] * 5, rng.choice(groups)]).split(";")
            self(b"flushall")
            for _ in range(150):
                args = draw(rng, rng.choice(templates), values)
                replies = self(*args) if rng.random() < 0.9 else self(b"eval", RELAY, b"0", *args)
                ours, theirs = (alike(args, each) for each in replies)
                if args[0] in UNORDERED:
                    ours, theirs = ((head, sorted(body)) for head, body in (ours, theirs))
                if ours == theirs and args[1:] and ours[0][:1] != b"-" and rng.random() < 0.2:
                    question = [b"command", b"getkeysandflags", *args]
                    ours, theirs = (alike(question, each) for each in self(*question))
                if ours != theirs:
                    found[args[0]] = f"seed {seed}: {quoted(args)}: {ours}, not {theirs}"
                    break
                if rng.random() < 0.2:
                    self.node.stabilize()
        return "\n".join(found.values())


@contextlib.contextmanager
def pair(protocol, program="redis-server"):
    with (
        redis_server(program=program) as port,
        socket.create_connection(("127.0.0.1", port)) as link,
        link.makefile("rb") as replies,
    ):
        both = Pair(link, replies)
        both(b"hello", protocol)
        yield both
