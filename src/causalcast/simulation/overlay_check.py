"""A run over session links is judged by what its applications saw, and then followed in a `World` as far as that goes.

In a world a link that one side has closed brings nothing more, while the simulator still delivers what was on its way.
So the steps of such a run cannot be repeated exactly. The verdict never depends on the repetition; only the schedule
does.
"""

import contextlib
from collections.abc import Collection, Iterator, Sequence
from typing import cast

from causalcast.model import ProcessId
from causalcast.model.properties import History, breaches, further
from causalcast.simulation.schedule import Replay
from causalcast.simulation.simulator.faulty_host import DisturbedHost
from causalcast.simulation.simulator.simulator import Simulator
from causalcast.simulation.world.happens_before import HappensBefore
from causalcast.simulation.world.properties import ERROR, End, ProcessAccount, Violation, judge_end, left_over, rows
from causalcast.simulation.world.steps import Break, Closed, JoinStep, Receive, Step
from causalcast.simulation.world.world import ImpossibleStepError, World


def finished(simulator: Simulator) -> bool:
    """Whether all that must happen at last has had its chance. Overlays that exchange views for ever end `idle`."""
    return simulator.ended in ("quiescent", "idle") and not (simulator.network.lossy and simulator.counters.lost)


def violations(simulator: Simulator, properties: Collection[str], *, finished: bool) -> list[Violation]:
    """What a recorded run breaks of `properties`, the earliest first."""
    hosts = _hosts(simulator)
    entries = next(iter(hosts.values())).journal.entries
    joiners = {name for name, entry in entries if entry.kind == "joining"}
    founders = _founders(simulator, joiners)
    truth = HappensBefore.start(simulator.stack, founders)
    accounts = {name: ProcessAccount(name) if name in founders else ProcessAccount.absent(name) for name in hosts}
    found: list[Violation] = []
    for name, entry in entries:
        truth = truth.after(entry, accounts[name])
        found += accounts[name].judge(entry, truth, tags=entry.tag is not None and bool(entry.tag.counts))
        accounts[name] = accounts[name].after(entry)
    crashed = frozenset(name for name, host in hosts.items() if host.absent and host.started and not host.leaving)
    if finished:
        ends = [
            End(accounts[name], name in crashed, () if host.absent else left_over(name, host.process, hosts))
            for name, host in hosts.items()
        ]
        found += judge_end(truth, ends)
    logs = {name: rows(entry for whose, entry in entries if whose == name) for name in hosts}
    checks = further(frozenset(properties) - {ERROR})
    found += (Violation(*breach) for breach in breaches(checks, History(logs, crashed, finished)))
    return [violation for violation in found if violation.property in properties]


def follow(simulator: Simulator, steps: Sequence[Step], prop: str) -> Replay | None:
    """A world that has taken those of the steps that it offers, until one broke `prop`.

    `None` if the run began with several members, as on a given overlay: a world has no such start.
    """
    joiners = sorted({step.process for step in steps if isinstance(step, JoinStep)})
    founders = _founders(simulator, joiners)
    if len(founders) != 1:
        return None
    replay = Replay(simulator.stack, founders, joiners, seed=simulator.seed)
    for step in steps:
        with contextlib.suppress(ImpossibleStepError):
            for each in _in_world(replay.world, step):
                replay.do(each)
        if any(violation.property == prop for violation in replay.violations):
            break
    return replay


def _hosts(simulator: Simulator) -> dict[ProcessId, DisturbedHost]:
    return cast("dict[ProcessId, DisturbedHost]", simulator.hosts)  # as in every run that is recorded


def _founders(simulator: Simulator, joiners: Collection[ProcessId]) -> list[ProcessId]:
    return [name for name, host in _hosts(simulator).items() if host.started and name not in joiners]


def _in_world(world: World, step: Step) -> Iterator[Step]:
    """The steps that stand for one of the simulator. In a world the end of a link is in flight like a message."""
    if isinstance(step, Receive):
        items = world.in_flight.get((step.sender, step.receiver), [])
        while items and isinstance(items[0], Closed) and not items[0].last:
            yield step
    elif isinstance(step, Break):
        for position, item in enumerate(world.in_flight.get((step.peer, step.process), [])):
            if isinstance(item, Closed) and world.possible(end := Receive(step.peer, step.process, position)) is None:
                yield end
                return
    yield step
