"""One workload in the simulator and on the production hosts, to see how well the first predicts the second.

The hosts are those of `causalcast.open`, in the virtual time of a `Cluster`. They broadcast at the times at which the
simulated members did. Neither side counts CPU time, so this compares behaviour and not speed.
"""

import asyncio
import itertools
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean
from typing import Any, Final, NamedTuple
from unittest import mock

import msgspec

import causalcast
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import SEED_NODES, LinkProbe, prepare
from causalcast.protocols import stack
from causalcast.simulation import NS_PER_MS, Broadcasts, Constant, Network, Uniform, process_names
from causalcast.simulation.simulator.simulator import ARRIVAL_NS
from causalcast.testing import Cluster
from causalcast.trace import TraceEvent

DELAY_MS: Final = 20
PAYLOAD_BYTES: Final = 100
FORMING_S: Final = 10
MEASURED_S: Final = 5
WORKLOAD: Final = Broadcasts(20, Uniform(50 * NS_PER_MS, 150 * NS_PER_MS), PAYLOAD_BYTES, 5, FORMING_S * 10**9)
"""Five senders of ten messages a second each, which is more than the printed VCube-PS can carry."""


class Costs(NamedTuple):
    """Means over the deliveries."""

    latency_ms: float
    copies: float
    sent_bytes: float


class _Rows(list[TraceEvent]):
    """A sink for a trace."""

    def write(self, event: TraceEvent) -> None:
        self.append(event)

    def flush(self) -> None:
        """The rows are in memory."""

    def close(self) -> None:
        """The rows are in memory."""

    def of(self, event: str) -> list[TraceEvent]:
        return [row for row in self if row.event == event]


def compare(name: str, nodes: int, seeds: Sequence[int], *, deployed: bool = True) -> tuple[Costs, Costs]:
    """Return the costs of a stack in the simulator and on hosts, as means over the seeds."""
    network = Network(Constant(DELAY_MS * NS_PER_MS))
    spec = RunSpec(name, nodes, WORKLOAD, network, roles="random", deployed=deployed)
    simulated = []
    hosted = []
    for seed in seeds:
        rows = _Rows()
        prepare(spec, seed, [LinkProbe(rows)], rows).run(until_ns=(FORMING_S + MEASURED_S) * 10**9)
        frames = (row for row in rows.of("send") if (row.time_ns or 0) >= WORKLOAD.begin_ns)
        simulated.append(
            _costs(rows, nodes, sum((row.payload_bytes or 0) + (row.overhead_bytes or 0) for row in frames))
        )
        hosted.append(_on_hosts(spec, seed, rows.of("broadcast")))
    return Costs(*map(fmean, zip(*simulated, strict=True))), Costs(*map(fmean, zip(*hosted, strict=True)))


def _costs(rows: _Rows, nodes: int, sent_bytes: int) -> Costs:
    sent_ns = {(row.origin, row.counter): row.time_ns or 0 for row in rows.of("broadcast")}
    waits = [(row.time_ns or 0) - sent_ns[row.origin, row.counter] for row in rows.of("deliver")]
    assert len(waits) == len(sent_ns) * (nodes - 1), f"{len(waits)} deliveries of {len(sent_ns)} broadcasts"
    copies = sum(row.origin is not None for row in rows.of("send"))
    return Costs(fmean(waits) / NS_PER_MS, copies / len(waits), sent_bytes / len(waits))


def _way_in(spec: RunSpec, name: str) -> dict[str, Any]:
    """Return the options with which a member finds its group."""
    names = process_names(spec.nodes)
    chosen = stack(spec.stack)
    if not chosen.dynamic or "state" in chosen.capabilities:
        return {"peers": {peer: f"{peer}:7400" for peer in names if peer != name}}
    earlier = names[: names.index(name)]
    parent = (len(earlier) - 1) // 2
    contacts = names[:SEED_NODES] if chosen.session_links else earlier[parent : parent + 1]
    return {"join": [f"{contact}:7400" for contact in contacts]}


def _on_hosts(spec: RunSpec, seed: int, broadcasts: Sequence[TraceEvent]) -> Costs:
    names = process_names(spec.nodes)
    rows = _Rows()

    async def read(group: causalcast.Group) -> None:
        async for _ in group:
            pass

    async def enter(position: int, group: causalcast.Group) -> asyncio.Task[None]:
        # They start almost at once. How dense Spray gets depends on that.
        await asyncio.sleep(position * ARRIVAL_NS / 1e9)
        return asyncio.create_task(read(await group.__aenter__()))

    async def main(cluster: Cluster, links: str) -> int:
        cluster.network.latency_s.update(dict.fromkeys(itertools.permutations(names, 2), DELAY_MS / 1000))
        options: dict[str, Any] = {"stack": spec.stack, "trace": rows, "link_trace": links}
        groups = {
            name: causalcast.open(name, listen=f"{name}:7400", **_way_in(spec, name), **options) for name in names
        }
        readers = await asyncio.gather(*map(enter, itertools.count(), groups.values()))
        now = asyncio.get_running_loop().time
        zero = now()
        await asyncio.sleep(FORMING_S)
        before = cluster.network.carried.total()
        for row in broadcasts:
            await asyncio.sleep(zero + (row.time_ns or 0) / 1e9 - now())
            await groups[row.process].broadcast(cluster.random.randbytes(PAYLOAD_BYTES))
        await asyncio.sleep(zero + FORMING_S + MEASURED_S - now())
        sent_bytes = cluster.network.carried.total() - before
        await asyncio.gather(*(group.close(0) for group in groups.values()), *readers)
        return sent_bytes

    with tempfile.TemporaryDirectory() as links, Cluster(seed) as cluster:
        # A cluster would add a random delay of its own to each write.
        with mock.patch.object(cluster.network, "delay", lambda *_: 0.0):  # noqa: PT008 - a mock would keep each call
            sent_bytes = cluster.run(main(cluster, links), timeout=3600)
        for file in Path(links).glob("*.jsonl"):
            rows += msgspec.json.Decoder(TraceEvent).decode_lines(file.read_bytes())
    return _costs(rows, spec.nodes, sent_bytes)
