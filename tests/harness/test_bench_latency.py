"""The figures of the latency benchmark follow from the times that its members report."""

import pytest

from benchmarks.bench_latency import Round, figures_of, round_of
from benchmarks.breadth_member import zenoh_settings
from benchmarks.latency_member import MOST_MESSAGES, STREAMS, Arrivals, Stream


def test_a_round_has_a_latency_for_each_timed_message_at_each_subscriber():
    found = round_of(Stream(100, 2), 40, [10, 11], [[10.5, 11.25], [11, 12]])
    assert found == Round(cpu_us=10, per_second=2, latencies_us=[500_000, 250_000, 1_000_000, 1_000_000])


def test_a_repeated_message_ends_the_run():
    with pytest.raises(ValueError, match="longer"):
        round_of(Stream(100, 2), 40, [10, 11], [[10.5, 11.25, 11.5]])


def test_ratios_are_taken_within_rounds_and_percentiles_over_all_of_them():
    rounds = [
        {"bus": Round(own, 7, [*latencies]), "zenoh": Round(peer, 9, [1, 1])}
        for own, peer, latencies in ((2, 1, range(50)), (30, 10, range(50, 100)), (4, 8, [100]))
    ]
    assert figures_of("bus", rounds) == {"cpu_us": 4, "per_second": 7, "median_us": 50, "p99_us": 99, "times_zenoh": 2}


def test_a_subscriber_times_as_many_messages_as_the_publisher_in_every_load():
    arrivals = Arrivals()
    for stream in {each.on(system) for each in STREAMS.values() for system in ("bus", *MOST_MESSAGES)}:
        arrivals.expect(stream)
        for _ in range(stream.messages):
            arrivals.take(b"")
        assert len(arrivals.times()) * stream.stride == stream.messages


def test_zenoh_contacts_only_the_given_peers():
    settings = zenoh_settings(1, ["127.0.0.1:1", "127.0.0.1:2"])
    assert (settings["listen/endpoints"], settings["connect/endpoints"]) == (["tcp/127.0.0.1:2"], ["tcp/127.0.0.1:1"])
    assert settings["mode"] == "peer"
    assert settings["scouting/multicast/enabled"] is settings["scouting/gossip/enabled"] is False
