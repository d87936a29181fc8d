"""Sites on full and stalled links lose no element and recover, and both checks catch a planted fault."""

from dataclasses import replace

import pytest

from causalcast.testing import Cluster
from causalcast.virtual.network import CLIENT, Wire
from chaos.full_links import Weather, run
from tests.effort import examples

SHORT_STALL = replace(Weather.draw(1), mbit=1)


@pytest.mark.parametrize("weather", examples(gate=[SHORT_STALL], full=list(map(Weather.draw, range(1, 13)))))
def test_nothing_is_lost_and_all_recovers(weather):
    verdict = run(weather)
    assert not verdict.failures
    assert min(verdict.elements, verdict.requests, verdict.lags) > 50


def test_the_checks_catch_a_pop_that_is_given_up_and_a_link_that_stays_down(monkeypatch):
    write = Wire.write

    def hang_up_on_one_element(wire, data):
        if wire.other.host == CLIENT and b"home:list/3\r\n" in bytes(data) and wire.host == "tokyo":
            wire.close()
        else:
            write(wire, data)

    def stall_for_long(cluster, one, other, _seconds):
        stall(cluster, one, other, SHORT_STALL.recovered_after_s + 4)

    stall = Cluster.stall
    monkeypatch.setattr(Wire, "write", hang_up_on_one_element)
    monkeypatch.setattr(Cluster, "stall", stall_for_long)
    assert run(SHORT_STALL).failures.keys() == {"conservation", "recovery"}
