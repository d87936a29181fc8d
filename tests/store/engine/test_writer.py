"""The store writes only within a step of its `SiteWriter`."""

import ast
import asyncio
import time
from pathlib import Path

import pytest

import causalcast.store
from causalcast.datatypes.core.timeline import Timeline
from causalcast.store.data.operations import Place
from causalcast.store.engine.client import Client
from causalcast.store.engine.notifications.pubsub import CHANNEL
from causalcast.store.errors import ReplyError
from causalcast.store.server.replication.linger import LINGER_S
from tests.store.server.nearby import run
from tests.store.world import World

STORE = Path(causalcast.store.__file__).parent
STEP_MS = 5
"""The jumping clock moves a little whenever it is read, and so also within a step."""
PIECES_OF_A_STEP = {  # each with the modules, beside the writer, that may use it
    "sites.read_clock": set(),
    "sites.soon": set(),
    "sites.flush": set(),
    "writer.follow_up": {"server/clients/connection.py", "engine/homes/serving.py"},
    "writer.begin": {
        "engine/engine.py",
        "engine/homes/asking.py",
        "engine/homes/reading.py",
        "engine/places/forwarding.py",
    },
    "writer.end": {"engine/places/serving.py", "engine/remote/taking.py", "server/recovery/lost_replay.py"},
}


def pieces_in(source):
    """The pieces of a step that a module uses, such as `sites.flush` for `self._sites.flush`."""
    attributes = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Attribute))
    ends = {".".join(part.lstrip("_") for part in ast.unparse(node).split(".")[-2:]) for node in attributes}
    return ends & PIECES_OF_A_STEP.keys()


def pauses_in_steps(source):
    """The lines at which a step lets other code run."""
    blocks = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.With))
    steps = (block for block in blocks if any("writer.step(" in ast.unparse(item) for item in block.items))
    pauses = ast.Await | ast.Yield | ast.AsyncFor | ast.AsyncWith
    return [node.lineno for step in steps for node in ast.walk(step) if isinstance(node, pauses)]


def test_no_module_makes_a_step_by_hand_or_pauses_in_one():
    for file in STORE.rglob("*.py"):
        module = file.relative_to(STORE).as_posix()
        source = file.read_text()
        if "writer" in source or "sites" in source:
            forbidden = {piece for piece in pieces_in(source) if module not in PIECES_OF_A_STEP[piece]}
            assert module == "engine/writer.py" or not forbidden, f"{module} should use `with writer.step():`"
            assert not pauses_in_steps(source), module


def test_a_step_by_hand_and_a_pause_are_found():
    assert pieces_in("self._sites.read_clock(); engine.writer.follow_up()") == {"sites.read_clock", "writer.follow_up"}
    assert pauses_in_steps("async def f():\n    with self._writer.step():\n        await g()") == [3]


def test_a_step_sets_the_clock_and_tells_clients_also_of_the_writes_before_a_refusal():
    class Subscriber(Client):
        def push(self, reply):
            heard.append(reply[-1])

    def write_and_refuse():
        with engine.writer.step(at_once=True):
            engine.execute(node.client, [b"publish", b"news", b"%d" % node.replica.now])
            assert not heard
            raise ReplyError("ERR the rest is refused")

    world = World(1)
    node = world.nodes[0]
    engine = node.engine
    heard = []
    engine.pubsub.subscribe(Subscriber(engine, engine.users.default), CHANNEL, b"news")
    with pytest.raises(ReplyError):
        write_and_refuse()
    assert heard == [b"%d" % world.now]
    assert len(world.logs[0]) == 1


def age_ms(then_ms):
    return time.time_ns() // 1_000_000 - then_ms


@pytest.fixture
def strays(monkeypatch):
    """What was wrong with each batch that was not opened as a step opens one. The clock must be the jumping one."""
    found = []
    begin = Timeline.begin

    def watched(timeline, identity, now_us):
        context = begin(timeline, identity, now_us)

        def check_sent():
            if timeline.seen.get(identity, 0) < context.counter:
                found.append("not sent")

        if age_ms(now_us // 1000) > STEP_MS:
            found.append("an old clock")
        asyncio.get_running_loop().call_later(2 * LINGER_S, check_sent)
        return context

    monkeypatch.setattr(Timeline, "begin", watched)
    return found


def test_every_batch_has_a_fresh_clock_and_leaves_at_once(tmp_path, strays, limits):
    limits(MAX_SENT_AT_ONCE=2)

    async def scenario(sites):
        paris = await sites.dial("paris")
        tokyo = await sites.dial("tokyo")
        lines = (
            "set plain 1 px 50", "set eu:1 1", "incr h:count", "publish news 1", "sadd large 1 2 3 4",
            "rename large moved", "client pause 75 write", "set paused 1", "causal handover tokyo", "incr h:count",
            "causal place eu:* tokyo", "causal home q:* paris", "rpush q:jobs 1", "blpop q:jobs 0", "flushall",
        )  # fmt: skip
        for line in lines:
            await asyncio.sleep(0.033)
            assert not str(await tokyo(line)).startswith("-"), line
        assert await paris("set eu:1 2") == "OK"
        await asyncio.sleep(1)
        assert not strays

        engine = sites.engine("paris")
        while age_ms(engine.replica.now) <= STEP_MS:
            await asyncio.sleep(0.01)
        engine.databases[0].put(b"round the door", b"1")
        assert strays == ["an old clock"]

    run(tmp_path, scenario, homes=[(b"h:*", "paris,tokyo")], places=[Place(b"eu:*", ("paris",))])
