"""`printed=true` follows the listings of CPTCast, Plumtree and PC-broadcast; and Spray with contacts of a choice."""

import math
from collections import Counter
from dataclasses import replace
from functools import partial

import pytest

import causalcast
from causalcast import UnsupportedByStackError
from causalcast.protocols import stack
from causalcast.protocols.overlay.cptcast import CPTCast
from causalcast.protocols.overlay.pc import PC
from causalcast.simulation import NS_PER_MS, Broadcasts, Constant, Network, Simulator, Uniform, process_names, simulate
from causalcast.simulation.simulator.topology import RandomGraph
from causalcast.simulation.world.steps import Receive, Suspect
from causalcast.simulation.world.world import World
from causalcast.testing import Cluster
from tests.effort import examples
from tests.protocols import internals
from tests.protocols.overlay.drawn import Drawn, drawn
from tests.protocols.overlay.figures import LINE, OVER_B, delivered, kinds
from tests.protocols.overlay.judged import judged


def counting(entry, sent):
    """`entry`, with the kinds of message that its dissemination sends counted in `sent`."""

    class Counted:
        def __init__(self, port):
            self.port = port

        def __getattr__(self, name):
            return getattr(self.port, name)

        def send(self, destinations, message):
            sent[type(message).__name__] += 1
            self.port.send(destinations, message)

    return replace(entry, dissemination=lambda port, overlay: entry.dissemination(Counted(port), overlay))


@pytest.mark.parametrize(
    ("name", "searches"),
    [("cptcast", False), ("cptcast(printed=true, discovery=false)", False), ("cptcast(printed=true)", True)],
)
def test_discovery_runs_among_few_senders_only_as_printed_and_keeps_order(name, searches):
    for seed in range(examples(gate=1, full=20)):
        sent = Counter()
        times = [step * 700 * NS_PER_MS for step in range(1, 6)]
        _, judge = judged(counting(stack(name), sent), 16, times=times, seed=seed)
        assert not judge.faults, judge.first
        assert bool(sent["Seek"]) == searches


@pytest.mark.parametrize("name", ["cptcast(printed=true, discovery=false)", "plumtree(printed=true)"])
def test_every_duplicate_is_answered_by_prune(name):
    """Algorithm 11, line 10. Simultaneous senders bring many duplicates over links that are lazy at one end."""
    sent = Counter()

    class Counting(Simulator):
        def send(self, sender, destinations, message):
            sent["payload" if getattr(message, "payload", None) else type(message).__name__] += len(destinations)
            super().send(sender, destinations, message)

    workload = Broadcasts(5, Constant(20 * NS_PER_MS), senders=6)
    network = Network(Uniform(NS_PER_MS, 12 * NS_PER_MS))
    Counting(stack(name), process_names(16), workload, network=network, overlay=RandomGraph(4)).run()
    duplicates = sent["payload"] - 6 * 5 * 15
    assert sent["Prune"] == duplicates > 100


@pytest.mark.parametrize(("printed", "follows"), [(True, "Announce"), (False, "A:2")])
def test_what_waited_behind_an_answered_announcement_is_announced_as_printed(printed, follows):
    """Algorithm 13, line 22. The lazy link from A to B becomes eager while A:2 waits on it."""
    edges = (("A", "B"), ("A", "D"), ("B", "D"))
    world = World(drawn("cptcast", edges, lazy=edges[:1], dissemination=partial(CPTCast, printed=printed)), "ABD")
    world.broadcast("A")
    world.broadcast("A")
    internals.make_eager(world.processes["A"].dissemination, "B")
    for link in ("AD", "DB", "BA"):
        world.do(Receive(*link))
    assert kinds(world, "A", "B")[-1] == follows
    world.settle()
    assert delivered(world, "B") == ["A:1", "A:2"]


@pytest.mark.parametrize(
    ("printed", "order"), [(True, ["Ack", "PathMessage", "Announce"]), (False, ["Announce", "PathMessage", "Ack"])]
)
def test_a_new_message_is_acknowledged_sent_and_announced_in_this_order_as_printed(printed, order):
    """Algorithm 14. B gets the message from A, and has an eager link to C and a lazy one to D."""
    sent = Counter()
    edges = (("A", "B"), ("B", "C"), ("B", "D"))
    entry = drawn("cptcast", edges, lazy=edges[2:], dissemination=partial(CPTCast, printed=printed))
    world = World(counting(entry, sent), "ABCD")
    world.broadcast("A")
    sent.clear()
    world.do(Receive("A", "B"))
    assert list(sent) == order


def test_pc_broadcast_as_printed_keeps_order_with_small_buffers():
    for seed in range(examples(gate=2, full=30)):
        times = [step * 3000 * NS_PER_MS for step in range(1, 10)]
        _, judge = judged(stack("pc(printed=true, max_size=2)"), 16, times=times, seed=seed)
        assert not judge.faults, judge.first


def overflowing(times, **parameters):
    """Figure 6: A opens a link to D over B, and broadcasts so much that a buffer of two overflows `times` times."""
    layer = partial(PC, max_size=2, **parameters)
    world = World(drawn("pc", LINE, OVER_B, link_timers=9, dissemination=layer), ("A", "B", "D"))
    world.do(Suspect("A", "D"))
    for _ in range(3 * times):
        world.broadcast("A")
    return world


@pytest.mark.parametrize(("printed", "pings", "asks"), [(True, 3, 0), (False, 1, 1)])
def test_a_full_buffer_is_retried_by_a_new_ping_only_as_printed(printed, pings, asks):
    world = overflowing(2, printed=printed)
    assert (kinds(world, "A", "B").count("ping"), kinds(world, "A", "D").count("Ask")) == (pings, asks)
    world.settle()
    assert world.processes["A"].dissemination.is_safe("D")
    assert delivered(world, "D") == [f"A:{number}" for number in range(1, 7)]


def test_the_link_is_closed_after_max_retry_pings(monkeypatch):
    closed = []
    monkeypatch.setattr(Drawn, "switch_neighbour", lambda _, peer: closed.append(peer))
    overflowing(1, printed=True, max_retry=1)
    assert closed == []
    overflowing(2, printed=True, max_retry=1)
    assert closed == ["D"]


def test_a_negative_bound_is_refused():
    with pytest.raises(UnsupportedByStackError, match="max_retry=-1"):
        simulate("pc(max_retry=-1)", nodes=2)


@pytest.mark.parametrize("order", ["shuffled", pytest.param("one", marks=pytest.mark.thorough)])
def test_pc_keeps_the_size_of_sprays_views_however_members_list_their_seeds(order):
    size = examples(gate=40, full=120)
    with Cluster(1) as cluster:
        groups = []
        for number in range(size):
            seeds = [f"n{each}:7400" for each in range(min(number, 3))]
            if order == "shuffled":
                cluster.random.shuffle(seeds)
            groups.append(causalcast.open(f"n{number}", listen=f"n{number}:7400", stack="pc", join=seeds))
            cluster.run(groups[-1].__aenter__())
            cluster.advance(0.02)
        arcs = sum(group.status().tables["arcs"] for group in groups) / size
        for group in groups:
            cluster.run(group.close(0))
    assert 0.5 * math.log(size) < arcs < 1.5 * math.log(size)
