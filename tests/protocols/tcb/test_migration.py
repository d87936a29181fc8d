"""Groups of `tcb`, stopped at a random moment, go on as `tcb-dynamic` and admit a member at once."""

import random

import msgspec
import pytest
from msgspec.structs import replace

from causalcast.model import Delivered, Event, SnapshotError, Stable
from causalcast.model.view import View
from causalcast.protocols import STACKS
from causalcast.protocols.earlier.fixed_tcb import message_of, snapshot_of
from causalcast.protocols.stacks import ProcessState
from causalcast.simulation.world.steps import Broadcast, JoinStep
from causalcast.simulation.world.world import World
from tests.protocols.tcb.worlds import SEEDS, STACK, judged, others

VIEW = View("abc", "", 0)


def stir(run: World, draw: random.Random) -> None:
    for number in range(draw.randint(1, 12)):
        run.broadcast(draw.choice("abc"), b"%d" % number)
        for _ in range(draw.randrange(8)):
            if steps := run.enabled(fifo=True):
                run.do(draw.choice(steps))


def in_view(event: Event) -> Event:
    if isinstance(event, Stable):
        return Stable(replace(event.tag, roster=VIEW))
    assert isinstance(event, Delivered)
    return Delivered(replace(event.message, tag=replace(event.message.tag, roster=VIEW)))


@pytest.mark.parametrize("with_payloads", [False, True])
def test_all_promises_hold_across_the_change(with_payloads: bool) -> None:
    for seed in range(4 * len(SEEDS)):
        draw = random.Random(seed)
        old, new = World(STACKS["tcb"], "abc"), World(STACK, "abc", "d")
        stir(old, draw)
        for name in "abc":
            state = msgspec.msgpack.decode(old.processes[name].snapshot(), type=ProcessState)
            snapshot = msgspec.msgpack.encode(state if with_payloads else replace(state, relay=None))
            buffered = []
            for peer in old.members.others(name):
                buffered += old.in_flight[name, peer]
                new.in_flight[name, peer] += [message_of(each, name) for each in old.in_flight[name, peer]]
            converted = snapshot_of(snapshot, old.members, name, buffered, {})
            new.processes[name] = STACK.recover(new.ports[name], new.members, converted)
            new.ports[name].queue.extend(map(in_view, old.ports[name].queue))
        new.entries += [(name, entry._replace(tag=replace(entry.tag, roster=VIEW))) for name, entry in old.entries]
        new.do(JoinStep("d", "a"))
        stir(new, draw)
        judged(new)
        assert others(new, "d") == ["a", "b", "c"]


def test_topics_are_refused() -> None:
    run = World(STACKS["tcb"], "ab")
    run.do(Broadcast("a", b"", "news"))
    with pytest.raises(SnapshotError, match="'news'"):
        snapshot_of(run.processes["a"].snapshot(), run.members, "a", (), {})
