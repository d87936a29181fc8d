"""The settings of a network that follow the simulators of the works' authors."""

from causalcast.model import Roster
from causalcast.protocols.vcube.srpt import RoutedAck
from causalcast.simulation import Constant, Network
from causalcast.simulation.simulator.links import SimulatedLinks
from causalcast.simulation.simulator.queue import TimeQueue
from causalcast.simulation.simulator.stream import plan
from causalcast.simulation.simulator.workload import Stream

ROSTER = Roster(("a", "b", "c", "d"))


def links(**settings):
    return SimulatedLinks(Network(Constant(100), transmission_ns=1, tick_ns=1, **settings), ROSTER, TimeQueue(), 1)


def test_a_broker_serves_subscribers_from_a_second_queue_and_a_subscriber_has_one():
    assert links().arrivals("a", ("c", "d", "b"), 0) == [101, 102, 103]
    assert links(brokers=2).arrivals("a", ("c", "d", "b"), 0) == [101, 102, 101]
    assert links(brokers=2).arrivals("c", ("d", "a"), 0) == [101, 102]


def test_an_instant_message_neither_travels_nor_waits_nor_delays_others():
    network = links(instant=("RoutedAck",))
    assert network.arrivals("a", ("b",), 0) == [101]
    assert network.arrivals("a", ("b", "c"), 0, RoutedAck("", 1)) == [0, 0]
    assert network.arrivals("a", ("b",), 0) == [102]


def test_independent_publications_each_count_from_the_beginning():
    for independent, times in ((False, [5, 10, 15]), (True, [5, 5, 5])):
        acts = plan(Stream(3, Constant(5), independent=independent), ROSTER, 1).acts.values()
        assert sorted(act.time_ns for each in acts for act in each) == times
