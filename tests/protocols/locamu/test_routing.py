"""`locamu(routed=true)`: random schedules, its cost, and for each of its rules a schedule that fails without it."""

from dataclasses import replace

import msgspec
import pytest

from causalcast.protocols import stack
from causalcast.protocols.locamu.routing import RoutedLoCaMu
from causalcast.simulation import Publications, simulate
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world.steps import Broadcast, JoinStep, Subscribe, Suspect, Trust, Unsubscribe
from tests.effort import examples
from tests.protocols.locamu.routed_runs import ROUTED, Run, trial

RESUBSCRIBED = 487
"""In this run, a node unsubscribes just before the root is lost, and subscribes again."""


class ChecksRecipients(RoutedLoCaMu):
    """Fails if a remembered decision on who gets a row is not the one that it would make now.

    It also fails if a timer would pass over a route that needs it.
    """

    def timer(self, timer):
        if (below := set(self._neighbourhood.descendants)) == self._review.below:
            assert not self._unwanted(below)
            assert not any(route.named for route in self.routes.topics.values())
        super().timer(timer)

    def _take(self, copy):
        for row, remembered in self._recipients.items():
            assert remembered == self._find_recipients(row)
            assert all(link is self.log.links[peer] for peer, link, _ in remembered)
        return super()._take(copy)

    def _carriers(self, row):
        carriers = super()._carriers(row)
        assert sorted(carriers) == sorted(peer for peer in self.log.links if self._carries(peer, row))
        return carriers


@pytest.mark.sampled(2)
@pytest.mark.parametrize("moving", ["", "leaves", "inner", "root"])
def test_random_trees_keep_the_promise_under_crashes_suspicions_and_replacements(moving):
    for seed in range(examples(gate=5, full=500)):
        faults = trial(replace(ROUTED, dissemination=ChecksRecipients), seed, moving)
        assert faults == set(), seed


def test_a_new_root_brings_no_message_again_to_a_node_that_has_subscribed_anew(monkeypatch):
    assert trial(ROUTED, RESUBSCRIBED, "root") == set()
    monkeypatch.setattr(RoutedLoCaMu, "unrepeated", lambda _, copy: copy)
    assert trial(ROUTED, RESUBSCRIBED, "root") == {"twice"}


def test_a_node_recalls_a_bounded_number_of_rows_and_takes_no_namesake_for_their_origin(monkeypatch):
    monkeypatch.setattr("causalcast.protocols.locamu.routing.RECALLED_ROWS", 2)
    run = Run(ROUTED, names=["r", "r.a", "r.b"])
    for topic in "tuvw":
        run.toggle("r.a", topic)
        run.rest()
        run.publish("r.b", topic)
        run.flow()
        for name in ("r", "r.b", "r.a"):  # so that r.b still keeps the message when r.a drops it
            run.nodes[name].timer(run.timers.pop(name))
            run.flow()
        run.toggle("r.a", topic)
        run.rest()
    run.restart("r.a")
    routing = run.nodes["r.a"].dissemination
    copy = run.nodes["r.b"].ordering.copy("w", 1, b"")
    assert [*routing.routes.dropped] == [("r.b", "v"), ("r.b", "w")]
    assert routing.unrepeated(copy) is None
    assert routing.unrepeated(msgspec.structs.replace(copy, suffix=7))


def test_the_order_between_topics_holds_while_no_node_is_routed_around_and_no_subscription_changes():
    for seed in range(examples(gate=4, full=200)):
        run = Run(ROUTED, seed)
        run.topics = ["t", "u", ""]
        for name in run.names:
            for topic in run.random.sample("tu", run.random.randrange(3)):
                run.toggle(name, topic)
        run.rest()
        run.play(1000, faults=False, churn=False, timers=False)
        run.stalled.clear()
        run.flow()
        assert run.faults(across=True) == set(), seed


@pytest.mark.parametrize("preset", [True, False])
def test_one_reader_among_127_nodes_costs_at_most_12_copies(preset):
    class Counting(RoutedLoCaMu):
        copies = 0

        def _send(self, peers, copy):
            Counting.copies += len(peers)
            super()._send(peers, copy)

    for seed in range(examples(gate=2, full=30)):
        Counting.copies = 0
        work = Publications(1, 10, subscribers=2, subscribers_only=True, preset=preset, begin_ns=5 * 10**9)
        counters = simulate(replace(ROUTED, dissemination=Counting), nodes=127, workload=work, seed=seed).counters
        assert counters.deliveries == counters.broadcasts == 20
        assert 0 < Counting.copies <= 12 * counters.broadcasts


def test_a_subscription_looks_at_no_row_of_another_topic():
    class Counting(RoutedLoCaMu):
        looks = 0

        def _is_on_the_way(self, path, row):
            Counting.looks += 1
            return super()._is_on_the_way(path, row)

        def _has(self, peer, row):
            Counting.looks += 1
            return super()._has(peer, row)

    def looks_beside(count):
        names = ["r", "r.a", "r.b", "r.a.1", "r.b.1"]
        run = started(replace(ROUTED, dissemination=Counting), names, *(("r.b.1", f"t{n}") for n in range(count)))
        for number in range(count):
            run.publish("r.a.1", f"t{number}")
        run.flow()
        Counting.looks = 0
        run.toggle("r.a", "t0")
        while run.links:
            run.stalled = set(run.links) - {min(run.links)}
            run.arrive()
        assert run.nodes["r.a"].subscribing() == {}
        return Counting.looks

    assert looks_beside(200) == looks_beside(10) > 0


SUBSCRIBES = {"a": (Broadcast("a", b"1", "t"), Broadcast("a", b"2", "t")), "c": (Subscribe("c", "t"),)}
EXPLORED = {
    "a subscription": SUBSCRIBES,
    "a subscription that ends": {"a": SUBSCRIBES["a"], "c": (Subscribe("c", "t"), Unsubscribe("c", "t"))},
    "a detour": {"a": (Suspect("a", "b"), Broadcast("a", b"1", "t"), Trust("a", "b")), "c": SUBSCRIBES["c"]},
    "a joiner whose name is no path": {
        "c": (JoinStep("c", "b"), Broadcast("c", b"1", "t")),
        "a": (Subscribe("a", "t"),),
    },
}


@pytest.mark.parametrize("what", EXPLORED)
def test_every_schedule_of_a_line_of_three(what):
    line = stack(ROUTED, children=1)
    outcome = explore(Case(line, tuple("abc"), 0, fifo=True, prompt=Promptness.ALL, scripts=EXPLORED[what], timers=0))
    assert outcome.found is None
    assert outcome.exhausted


def started(entry, names, *subscriptions):
    run = Run(entry, names=names)
    for each in subscriptions:
        run.toggle(*each)
    run.rest()
    return run


def test_a_subscription_waits_while_a_node_above_is_down_and_names_it():
    run = started(ROUTED, ["r", "r.p", "r.p.l"])
    run.down.add("r.p")
    run.toggle("r.p.l", "t")
    run.rest()
    assert run.nodes["r.p.l"].subscribing() == {"t": ("r.p",)}
    run.restart("r.p")
    assert run.faults() == set()
    assert run.nodes["r.p.l"].subscribing() == {}


@pytest.mark.parametrize(("entry", "faults"), [("locamu", set()), (ROUTED, {"cause skipped", "order"})])
def test_routing_gives_up_the_order_between_topics_on_a_detour(entry, faults):
    """The hub is down. r.a says t, then u. r.b reads only u, and answers. r.c reads both, over a slow link from r.a."""
    run = started(entry, ["r", "r.a", "r.b", "r.c"], ("r.b", "u"), ("r.c", "u"), ("r.c", "t"))
    run.down.add("r")
    run.rest()
    run.stalled.add(("r.a", "r.c"))
    for each in (("r.a", "t"), ("r.a", "u"), ("r.b", "u")):
        run.publish(*each)
        run.flow()
    assert run.faults(across=True) == faults


class NoTwin(RoutedLoCaMu):
    def _become_twin(self, copies, rows):
        pass


class NoName(RoutedLoCaMu):
    def _name(self, child, topic):
        pass


class NoFence(RoutedLoCaMu):
    def _is_fenced(self, peer, route):
        return False


class NeverUnsure(RoutedLoCaMu):
    def _is_unanswered(self, peer, route):
        return False


class NoDrain(RoutedLoCaMu):
    def _is_drained(self, topic, end):
        return True

    def unrepeated(self, copy):
        """The rule *recall* would hide the repetition, but only of the latest rows."""
        return copy


class NoRegreet(RoutedLoCaMu):
    def _regreet(self, topic, route, path):
        pass

    def _has_all_from_below(self, topic):
        return True


class NoOrphans(RoutedLoCaMu):
    def _is_orphan(self, path, above):
        return False


class NoBorrow(RoutedLoCaMu):
    def awaited_for(self, path):
        return []


class NoLinger(RoutedLoCaMu):
    def may_leave(self):
        return True


def evicted_carrier(entry):
    """r.p.l answers a message and is evicted. Its parent, routed around meanwhile, must not relay the answer alone."""
    run = started(entry, ["r", "r.p", "r.q", "r.p.l"], ("r.p.l", "t"), ("r.q", "t"))
    run.stalled |= {("r", "r.q"), ("r.p.l", "r.p")}
    for by, of in (("r", "r.p"), ("r.p.l", "r.p"), ("r.p", "r")):
        run.nodes[by].suspect(of)
    for name in ("r", "r.p.l"):
        run.publish(name, "t")
        run.flow()
    run.evict("r.p.l")
    run.flow()
    run.nodes["r"].trust("r.p")
    run.flow()
    return run.faults()


def fenced_leaver(entry):
    """r.l publishes and leaves while r.p, a new carrier, still ignores it, and the root is routed around."""
    run = started(entry, ["r", "r.l", "r.p"])
    run.stalled.add(("r.p", "r.l"))
    run.toggle("r.p", "t")
    run.flow()
    run.nodes["r.l"].suspect("r")
    run.down.add("r")
    run.publish("r.l", "t")
    run.nodes["r.l"].leave()
    run.flow()
    return run.faults()


def unnamed_carrier(entry):
    """r.p admits r.p.l, and is lost before r.q has heard of that. r.q must keep its message, as the root fails too."""
    run = Run(entry, names=["r", "r.p", "r.q", "r.p.l"], f=2)
    run.toggle("r.q", "t")
    run.rest()
    run.stalled |= {("r.p", "r.q"), ("r.p.l", "r.q"), ("r", "r.p.l")}
    run.toggle("r.p.l", "t")
    run.flow()
    run.evict("r.p")
    run.flow()
    run.publish("r.q", "t")
    run.calm()
    run.down.add("r")
    return run.faults()


def seeded(seed, moving=""):
    return lambda entry: trial(entry, seed, moving)


RULES = {
    "twin": (NoTwin, seeded(0)),
    "name": (NoName, seeded(136)),
    "fence": (NoFence, seeded(18)),
    "unsure": (NeverUnsure, seeded(10)),
    "drain": (NoDrain, seeded(27)),
    "regreet": (NoRegreet, evicted_carrier),
    "orphan": (NoOrphans, unnamed_carrier),
    "borrow": (NoBorrow, seeded(94, "root")),
    "linger": (NoLinger, fenced_leaver),
}


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_is_needed(rule):
    without, schedule = RULES[rule]
    assert schedule(ROUTED) == set()
    assert schedule(replace(ROUTED, dissemination=without)) != set()
