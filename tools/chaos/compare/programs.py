"""Ordinary programs of groups, buses, the store and the laboratory that no random plan draws.

A program raises if it fails. One that stores something gets a folder, which the older release has used before.
"""

import asyncio
import contextlib
import itertools
import json
import logging
import subprocess
import tempfile
import time
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, cast

import causalcast
from causalcast import protocols
from causalcast.runtime.api import opening
from causalcast.runtime.api.internals import GroupInternals
from causalcast.simulation import NS_PER_MS, Broadcasts, Exponential, Simulator, schedule
from causalcast.simulation.world.steps import JoinStep, Step
from causalcast.support.waiting import poll_until
from causalcast.testing import Cluster
from chaos.compare.outcome import Outcome
from harness.limits import set_limits_by_path
from harness.processes import RunError

PATIENCE_S: Final = 300.0
"""In virtual time."""
READINGS: Final = 60


def seed_with_new_names(_: Path) -> None:
    """The only seed of TCB has no list, and a new name at each start. After a restart it gets back into its group."""

    async def main() -> None:
        async with contextlib.AsyncExitStack() as members:
            async with causalcast.open("seed-0", listen="seed:7400"):
                for name in "ab":
                    member = causalcast.open(name, listen=f"{name}:7400", join="seed:7400")
                    await members.enter_async_context(member)
            for start in itertools.count(1):
                with contextlib.suppress(causalcast.EvictedError):
                    async with causalcast.open(f"seed-{start}", listen="seed:7400") as seed:
                        if seed.id == member.id:
                            return
                        async for _ in seed:
                            pass

    with Cluster(1) as cluster:
        cluster.run(main(), PATIENCE_S)


def crash_after_a_deploy(_: Path) -> None:
    """Slow consumers on TCB are replaced in quick succession, and a successor crashes. The other two evict it."""

    async def consume(group: causalcast.Group) -> None:
        async for _ in group:
            await asyncio.sleep(0.5)  # a slow application delays the forgetting of the leavers

    async def begin_to_consume(group: causalcast.Group) -> asyncio.Task[None]:
        return asyncio.create_task(consume(group))

    def start(name: str) -> asyncio.Task[None]:
        return cluster.run(begin_to_consume(cluster.group(name, journal=False)))

    for victim in "def":
        with Cluster(2) as cluster:
            consumers = [start(name) for name in "abc"]
            cluster.advance(3)
            for old, new in zip("abc", "def", strict=True):
                consumers.append(start(new))
                cluster.run(cluster[old].broadcast(b"last words"))
                cluster.run(cluster[old].close())
            cluster.advance(1)
            cluster.kill(victim)
            cluster.advance(90)
            if any(victim in cluster[name].members for name in "def" if name != victim):
                raise RunError(f"{victim} has crashed, and is not evicted")


def exit_when_all_is_acknowledged(_: Path) -> None:
    """A job publishes a burst, and exits without a close once its status shows no unacknowledged frame."""

    async def main(job: causalcast.Bus, reader: causalcast.Bus) -> None:
        async with reader.subscribe("readings") as messages:
            await asyncio.sleep(3)
            for _ in range(READINGS):
                await job.publish("readings", b"reading")
            await poll_until(lambda: not any(link.unacknowledged for link in job.status().links))
            cluster.kill("job")
            for _ in range(READINGS):
                await anext(messages)

    for stack in ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"):
        with Cluster(1) as cluster:
            cluster.run(main(cluster.bus("job", stack=stack), cluster.bus("reader", stack=stack)), PATIENCE_S)


def _with_interest(interest: str, name: str, **options: Any) -> causalcast.Group:
    """Return a node of a tree that is sent only the labels of `interest`."""
    if hasattr(opening, "open_member"):
        return opening.open_member(name, interest=interest, **options)
    node = causalcast.open(name, **options)
    cast("Any", GroupInternals(node)).set_interest(interest)  # release 0.11.0
    return node


def site_without_a_way_up(_: Path) -> None:
    """A site with a label publishes beyond its bound while the root is cut off. The root gets everything afterwards."""
    set_limits_by_path({"protocols.locamu.locamu.KEPT_BYTES": 20_000, "runtime.hosts.locamu.flow.OWN_BYTES": 40_000})

    async def measure(site: causalcast.Group) -> None:
        for _ in range(READINGS):
            await site.broadcast(bytes(1000), topic="@/oslo")
            await asyncio.sleep(0.2)

    async def main() -> None:
        async with contextlib.AsyncExitStack() as nodes:
            root = await nodes.enter_async_context(causalcast.open("hq", listen="hq:7400", stack="locamu"))
            for name in ("rome", "oslo"):
                site = _with_interest(name, f"hq.{name}", listen=f"{name}:7400", join="hq:7400", stack="locamu")
                await nodes.enter_async_context(site)
            root.subscribe("@/oslo")
            await asyncio.sleep(3)
            cluster.network.divide({"hq": 1})
            await asyncio.sleep(15)
            measuring = asyncio.create_task(measure(site))
            await asyncio.sleep(20)
            cluster.network.divide({})
            await measuring
            readings = (event async for event in root if isinstance(event, causalcast.Delivered))
            for _ in range(READINGS):
                await anext(readings)

    with Cluster(1) as cluster:
        cluster.run(main(), PATIENCE_S)


def _tree_bus(name: str) -> causalcast.Bus:
    return causalcast.Bus(name, listen=f"{name}:7400", join=[f"{each}:7400" for each in "abcd"], stack="locamu")


def deploy_during_a_cut(_: Path) -> None:
    """A tree's root and one more bus restart while a third is cut off briefly. That one loses nothing."""

    async def main(second: str, stayer: str) -> None:
        buses = {name: _tree_bus(name) for name in "abcd"}
        await asyncio.gather(*(bus.__aenter__() for bus in buses.values()))
        async with buses["d"].subscribe("news") as messages:
            await asyncio.sleep(5)
            cluster.network.divide({"d": 1})
            await buses[stayer].publish("news", b"during the cut")
            for name in ("a", second):
                await buses[name].close()
                buses[name] = await _tree_bus(name).__aenter__()
            cluster.network.divide({})
            await asyncio.sleep(30)
            await buses["a"].publish("news", b"after the cut")
            for _ in range(2):
                await anext(messages)
        await asyncio.gather(*(bus.close(0) for bus in buses.values()))

    for second, stayer in ("bc", "cb"):
        with Cluster(1) as cluster:
            cluster.run(main(second, stayer), PATIENCE_S)


def restart_without_the_root(_: Path) -> None:
    """A tree's root has left, and another bus restarts after a crash. It reports no conflict."""

    async def main() -> None:
        a, b, *others = await asyncio.gather(*(_tree_bus(name).__aenter__() for name in "abcd"))
        await a.close()
        await asyncio.sleep(30)
        cluster.network.divide({"b": 1})
        await b.close(0)
        cluster.network.divide({})
        async with _tree_bus("b") as restarted:
            if conflict := restarted.status().conflict:
                raise RunError(conflict)
        await asyncio.gather(*(bus.close(0) for bus in others))

    for seed in range(4):
        with Cluster(seed) as cluster:
            cluster.run(main(), PATIENCE_S)


def start_beside_a_restored_site(folder: Path) -> None:
    """A site's supervisor repeats `--restore`. A second start by hand lacks that and fails, and the site restarts."""
    from harness import store_sites  # noqa: PLC0415 - the other trials need no client of Redis

    own = Path(tempfile.mkdtemp(dir=folder))
    with store_sites.Cluster(own, direct=True) as cluster:
        first = cluster.add("first")
        first.client.save()
        first.kill()
        cluster.sites.clear()
        site = cluster.add("restored", "--restore=dump.rdb")
        by_hand = [word for word in site.line if not word.startswith("--restore")]
        subprocess.run(by_hand, cwd=own, capture_output=True, check=False)
        site.kill()
        site.start()


def large_forwarded_watch(_: Path) -> None:
    """A transaction watches 10,000 keys of a place, through a site that is not a holder. Nobody else writes them."""
    import redis  # noqa: PLC0415 - the other trials need no client of Redis

    with Cluster(1) as cluster:
        _paris, tokyo = (cluster.site(name, "--place", "eu:*=paris").client() for name in ("paris", "tokyo"))
        cluster.advance(15)
        with tokyo.pipeline() as watcher:
            watcher.watch(*(f"eu:{number}" for number in range(10_000)))
            watcher.multi()
            try:
                watcher.set("eu:done", 1).execute()
            except redis.WatchError as error:
                raise RunError("the transaction fails although no watched key has changed") from error


def small_site_during_an_absence(_: Path) -> None:
    """Keys expire while a site is absent. Another site, whose `maxmemory` they exceed, accepts writes again."""
    import redis  # noqa: PLC0415 - the other trials need no client of Redis

    with Cluster(1) as cluster:
        paris, london, _tokyo = (cluster.site(name).client() for name in ("paris", "london", "tokyo"))
        london.config_set("maxmemory", 60_000)
        cluster.partition("tokyo")
        cluster.advance(15)
        for number in range(100):
            paris.set(f"k{number}", bytes(1000), ex=1)
        cluster.advance(25)
        try:
            london.set("more", 1)
        except redis.OutOfMemoryError as error:
            raise RunError("london is full of keys that have expired") from error


def stored_schedules(folder: Path) -> None:
    """The schedules of overlapping broadcasts replay, on the five systems and on the printed listings."""
    names = ("p0", "p1", "p2", "p3", "p4")
    printed = (f"{name}(printed=true)" for name in ("cptcast", "plumtree", "prc", "tcb-plumtree"))
    for number, name in enumerate(("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu", *printed)):
        file = folder / f"{number}.schedule"
        if not file.exists():
            steps: list[Step] = []
            workload = Broadcasts(5, Exponential(5 * NS_PER_MS), begin_ns=2000 * NS_PER_MS)
            Simulator(protocols.stack(name), names, workload, record=steps.append).run(until_ns=3000 * NS_PER_MS)
            joiners = tuple(step.process for step in steps if isinstance(step, JoinStep))
            members = tuple(each for each in names if each not in joiners)
            file.write_text(schedule.Schedule(name, members, tuple(steps), joiners=joiners).dump(), "utf-8")
        schedule.replay(schedule.load(file.read_text("utf-8")))


def stored_sweeps(folder: Path) -> None:
    """For each bundled experiment, a user's file extends it. `lab export` recognizes the results of that file."""
    from causalcast.lab import experiment  # noqa: PLC0415 - the other trials need no laboratory
    from causalcast.lab.sweeps import grid  # noqa: PLC0415

    def digests(name: str) -> list[str]:
        file = folder / "mine.toml"
        file.write_text(f'title = "Mine"\nextends = "{name}"\n', "utf-8")
        forms = (form for form, _ in experiment.forms(str(file)))
        return [grid.experiment_digest(grid.runs(each, str(file), seeds=[1], are_built=False)) for each in forms]

    warnings.simplefilter("ignore")
    stored = folder / "digests.json"
    if not stored.exists():
        made = {}
        for name in experiment.current_names():
            with contextlib.suppress(causalcast.CausalcastError):  # it needs a file, or extends another itself
                made[name] = digests(name)[0]
        stored.write_text(json.dumps(made), "utf-8")
    elif unknown := [name for name, digest in json.loads(stored.read_bytes()).items() if digest not in digests(name)]:
        raise RunError(f"experiments/bases lacks the earlier form of {', '.join(unknown)}")


PROGRAMS: Final[dict[str, Callable[[Path], None]]] = {
    each.__name__: each
    for each in (
        seed_with_new_names,
        crash_after_a_deploy,
        exit_when_all_is_acknowledged,
        site_without_a_way_up,
        deploy_during_a_cut,
        restart_without_the_root,
        start_beside_a_restored_site,
        large_forwarded_watch,
        small_site_during_an_absence,
        stored_schedules,
        stored_sweeps,
    )
}


def play(name: str, folder: Path) -> Outcome:
    """Run one of the `PROGRAMS`. It counts as a delivery if it succeeds."""
    logging.disable()
    began = time.process_time()
    try:
        PROGRAMS[name](folder)
    except (causalcast.CausalcastError, RunError, TimeoutError) as error:
        return Outcome({"exception": repr(error)[-300:]}, cpu_s=time.process_time() - began)
    done = {"the program": [name]}
    return Outcome({}, {name: "its end"}, done, done, cpu_s=time.process_time() - began)
