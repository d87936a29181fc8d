"""Two sides of a partition never both count a majority, in whichever moment of some leaves the network splits."""

from collections import deque
from itertools import combinations, product

import pytest

from causalcast.protocols.releases import CURRENT
from causalcast.protocols.tcb.votes import DepartedVoter, Electorate
from causalcast.simulation.world.steps import Receive, Restart
from causalcast.simulation.world.world import World
from tests.protocols.tcb.partitions import member, settle_apart, vote_apart
from tests.protocols.tcb.worlds import STACK, others, through

# ---------------------------------------------------------------------- the rule alone

PRESENT, VOTING, KEEPS_PLACE, FORGOTTEN = range(4)
"""How far a member has got with one leave. No member is more than one stage ahead of another."""
STAGES = [pair for pair in product(range(4), repeat=2) if abs(pair[0] - pair[1]) <= 1]


def subsets(names):
    return [frozenset(each) for size in range(len(names) + 1) for each in combinations(names, size)]


def evicts(side, other_side, leavers, keeps_place):
    """Return whether `side` outvotes anybody. `leavers` has each one's stage there, and whom it has missed."""
    silent = other_side | {name for name, (stage, _) in leavers.items() if stage == PRESENT}
    counted = (VOTING, KEEPS_PLACE) if keeps_place else (VOTING,)
    departures = {
        name: DepartedVoter(absent, may_vote=stage == VOTING)
        for name, (stage, absent) in leavers.items()
        if stage in counted
    }
    electorate = Electorate(side | silent, departures, frozenset())
    return any(electorate.is_majority(side, name, silent) for name in other_side)


def mutual_evictions(stayers, leavers, *, keeps_place):
    for side in subsets(stayers)[1:-1]:
        rest = frozenset(stayers) - side
        for stories in product(product(STAGES, subsets(stayers)), repeat=len(leavers)):
            here, there = (
                {name: (stages[at], absent) for name, (stages, absent) in zip(leavers, stories, strict=True)}
                for at in (0, 1)
            )
            if evicts(side, rest, here, keeps_place) and evicts(rest, side, there, keeps_place):
                yield side, stories


@pytest.mark.parametrize(
    ("stayers", "leavers"),
    [
        ("axy", "kl"),
        ("abxy", "k"),
        ("ax", "klm"),
        pytest.param("abxy", "kl", marks=pytest.mark.thorough),
        pytest.param("axy", "klm", marks=pytest.mark.thorough),
    ],
)
def test_no_stages_of_leaves_give_both_sides_a_majority(stayers, leavers):
    assert next(mutual_evictions(stayers, leavers, keeps_place=True), None) is None


def test_a_leaver_that_loses_its_vote_and_its_place_at_once_gives_both_sides_a_majority():
    assert any(mutual_evictions("axy", "kl", keeps_place=False))


# ---------------------------------------------------------------------- the whole protocol

STAYERS = "axy"


def after_the_leaves(rules):
    """Return a world in which k and l have left while they missed x and y, and all have got both leaves."""
    run = World(STACK, "axykl", rules=rules)
    for leaver in "kl":
        member(run, leaver).leave(["x", "y"])
    for leaver, name in product("kl", STAYERS):
        through(run, leaver, name)
    settle_alone(run)
    return run


def settle_alone(run):
    """Take all steps but the receptions."""
    while step := next((each for each in run.enabled(fifo=True) if not isinstance(each, Receive)), None):
        run.do(step)


def replayed(links, rules):
    run = after_the_leaves(rules)
    for link in links:
        through(run, *link)
        settle_alone(run)
    return run


def split_brains(rules):
    """Yield each order in which the links between the stayers catch up, after which a split ends in two evictions."""
    seen = set()
    orders = deque([()])
    while orders:
        run = replayed(order := orders.popleft(), rules)
        busy = {link: repr(run.in_flight[link]) for link in product(STAYERS, repeat=2) if run.in_flight[link]}
        state = (*(run.processes[name].snapshot() for name in STAYERS), *busy.items())
        if state not in seen:
            seen.add(state)
            orders.extend((*order, link) for link in busy)
            for side in ("a", "xy"):
                settle_apart(run, side)
            for name in STAYERS:
                member(run, name).vote("xy" if name == "a" else "a")
            through(run, "x", "y")
            through(run, "y", "x")
            if not (member(run, "a").members.listens_to("x") or member(run, "x").members.listens_to("a")):
                yield order


def test_the_rule_of_0_11_lets_both_sides_evict():
    assert any(split_brains((0, 11, 0)))


def test_no_order_of_the_links_lets_both_sides_evict():
    assert next(split_brains(CURRENT), None) is None


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("missed", "evicts"), [("", True), ("z", True), ("b", False)])
def test_a_leaver_that_is_not_forgotten_prevents_an_eviction_only_if_it_missed_a_voter(missed, evicts, restarts):
    run = World(STACK, ["a", "b", "job", "z"])
    member(run, "job").leave(missed.split())
    while not member(run, "a").members.others["job"].forgetting:
        run.do(run.enabled(fifo=True)[0])
    for name in "ab" if restarts else ():
        run.do(Restart(name))
    vote_apart(run, {"z"})
    assert ("z" not in others(run, "a")) == evicts
