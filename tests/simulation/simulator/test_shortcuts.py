"""What the simulator spares itself between sites and with large payloads changes no event of a run."""

from typing import Any

import pytest

from causalcast.protocols import stack
from causalcast.simulation import NS_PER_MS, Broadcasts, Constant, Network, Simulator, process_names
from causalcast.simulation.model.network import Sites
from causalcast.simulation.simulator import simulator


class Events(list[Any]):
    write = list.append


@pytest.mark.parametrize("name", ["cptcast", "tcb"])
def test_a_run_between_sites_equals_one_that_takes_no_shortcut(name: str, limits) -> None:
    sites = Sites(3, Constant(12 * NS_PER_MS))
    network = Network(Constant(NS_PER_MS // 10), sites=sites, bits_per_second=10**7, tick_ns=NS_PER_MS // 10)

    def events(**more: Any) -> list[Any]:
        trace: Any = Events()
        Simulator(
            stack(name), process_names(9), Broadcasts(3, payload_bytes=20_000), network=network, trace=trace, **more
        ).run()
        return list(trace)

    limits(SIZES_KEPT=4)
    quick = events()
    limits(simulator, LARGE_BYTES=10**9)
    assert quick == events(record=lambda _: None)
    assert len(quick) > 9 * 3 * 4
