"""The simulator and a second, naive one: identical traces on random small cases."""

from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.protocols import STACKS
from causalcast.simulation import (
    NS_PER_MS,
    Broadcasts,
    Constant,
    Crash,
    Cut,
    Delay,
    Exponential,
    Fault,
    Flap,
    Link,
    Matrix,
    Network,
    Normal,
    Partition,
    Pause,
    Replies,
    Rise,
    Sites,
    Uniform,
    Weibull,
    process_names,
    simulate,
)
from tests.effort import examples
from tests.simulation.memory import Memory
from tests.simulation.simulator.naive import Naive

MS = st.integers(0, 60).map(lambda ms: ms * NS_PER_MS // 2)
DELAYS: st.SearchStrategy[Delay] = st.one_of(
    MS.map(Constant),
    st.tuples(MS, MS).map(lambda pair: Uniform(min(pair), max(pair))),
    st.builds(Normal, MS, MS),
    st.builds(Weibull, MS, st.just(0.15), st.sampled_from([1.5, 2.0])),
    st.builds(Exponential, MS),
)

UNTIL_NS = 120_000 * NS_PER_MS
"""Some stacks retry for ever after a loss, and only the real simulator knows when to stop such a run."""

DURABLE = [name for name, entry in STACKS.items() if not entry.session_links]


def networks(names: list[str]) -> st.SearchStrategy[Network]:
    pairs = st.lists(st.sampled_from(names), min_size=2, max_size=2, unique=True)
    row = st.tuples(*[MS] * len(names))
    return st.builds(
        Network,
        delay=DELAYS,
        fifo=st.booleans(),
        links=st.lists(st.builds(lambda pair, delay: Link(*pair, delay), pairs, DELAYS), max_size=2).map(tuple),
        matrix=st.none() | st.builds(Matrix, st.tuples(*[row] * len(names)), st.sampled_from([0.0, 0.15])),
        sites=st.none() | st.builds(Sites, st.integers(1, 3), DELAYS),
        rise=st.none() | st.builds(Rise, MS, MS, MS),
        processing_ns=st.sampled_from([0, 0, NS_PER_MS]),
        transmission_ns=st.sampled_from([0, 0, NS_PER_MS]),
        bits_per_second=st.sampled_from([None, None, 100_000]),
        loss=st.sampled_from([0.0, 0.0, 0.2]),
        duplication=st.sampled_from([0.0, 0.0, 0.3]),
        tick_ns=st.sampled_from([1, 1000, NS_PER_MS]),
    )


def faults(names: list[str]) -> st.SearchStrategy[list[Fault]]:
    two = st.lists(st.sampled_from(names), min_size=2, max_size=2, unique=True)
    one: st.SearchStrategy[Fault] = st.one_of(
        st.builds(Crash, st.sampled_from(names), MS),
        st.builds(Pause, st.sampled_from(names), MS, MS),
        st.builds(
            lambda group, at, duration: Partition((tuple(group),), at, duration),
            st.lists(st.sampled_from(names), min_size=1, unique=True),
            MS,
            MS,
        ),
        st.builds(lambda pair, at, duration: Cut(*pair, at, duration), two, MS, MS),
        st.builds(lambda pair, at, down, up, times: Flap(*pair, at, down, up, times), two, MS, MS, MS, st.just(3)),
    )
    return st.lists(one, max_size=4)


# Built once: building and validating a strategy costs more than a simulation.
CONDITIONS = st.one_of(
    st.tuples(st.just(nodes), networks(process_names(nodes)), faults(process_names(nodes))) for nodes in range(2, 6)
)
WORKLOADS = st.one_of(
    st.builds(Broadcasts, st.integers(0, 6), DELAYS, st.integers(0, 9), st.none() | st.integers(0, 3)),
    st.builds(Replies, st.integers(1, 3), DELAYS),
)


@settings(max_examples=examples(gate=80, full=250))
@given(st.sampled_from(DURABLE), CONDITIONS, WORKLOADS, st.integers(0, 1000), st.none() | DELAYS)
def test_both_simulators_write_the_same_trace(stack_name, conditions, workload, seed, thinking):
    nodes, network, plan = conditions
    sink = Memory()
    simulate(
        stack_name,
        nodes=nodes,
        workload=workload,
        seed=seed,
        network=network,
        thinking=thinking,
        faults=plan,
        trace=sink,
        until_ns=UNTIL_NS,
    )
    naive = Naive(stack_name, nodes, workload, network=network, seed=seed, thinking=thinking, faults=plan)
    assert naive.run(UNTIL_NS) == sink.rows
