"""Run the five systems on real kernel networks, with a name server, NAT, sidecars and losses of power.

Each trial has network namespaces of its own, which vanish with this program. It needs Linux, root, iproute2, nftables
and conntrack. The exit status is 1 if a trial has failed, and 2 if none could run.
"""

import argparse
import asyncio
import os
import shutil
import sys
from pathlib import Path

from chaos.networks.machines import PROGRAMS, Network
from chaos.networks.nodes import OVERLAYS, STACKS, Deployment
from chaos.networks.order import violations
from chaos.networks.trials import TRIALS
from harness.processes import ROOT, RunError
from harness.releases import LAST_RELEASE, environment_of


async def play(name: str, stack: str, folder: Path) -> bool:
    """Run one trial, print its result, and return whether it has passed. A failure leaves its logs in `folder`."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    try:
        async with Network(folder) as network:
            group = Deployment(network, stack)
            summary = await TRIALS[name].play(group)
        for violation in violations([life for node in group.nodes for life in node.lives]):
            raise RunError(violation)
        # On an overlay, every restart is a new member.
        if stack not in OVERLAYS and (evicted := [each for node in group.nodes for each in node.evictions]):
            raise RunError(f"{evicted[0]} was evicted")
    except RunError as error:
        print(f"FAILED {name} on {stack}: {error}\n       logs: {folder}", flush=True)
        return False
    print(f"ok     {name} on {stack}: {summary}", flush=True)
    shutil.rmtree(folder)
    return True


async def play_all(runs: list[tuple[str, str]], at_once: int, folder: Path) -> int:
    """Run the trials, `at_once` side by side, and return how many have failed."""
    slots = asyncio.Semaphore(at_once)
    starting = asyncio.Lock()

    async def in_turn(name: str, stack: str) -> bool:
        async with slots:
            async with starting:  # most of a trial's CPU time goes into the start of its processes
                await asyncio.sleep(3)
            return await play(name, stack, folder / f"{name}-{stack}")

    async with asyncio.TaskGroup() as tasks:
        results = [tasks.create_task(in_turn(*run)) for run in runs]
    return sum(not each.result() for each in results)


def main() -> int:
    """Return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.networks", description=__doc__)
    parser.add_argument("--trial", action="append", choices=TRIALS, help="run only this one; repeatable")
    parser.add_argument("--stack", action="append", choices=STACKS, help="run only on this one; repeatable")
    parser.add_argument("--at-once", type=int, default=6, help="how many trials run side by side; they mostly sleep")
    parser.add_argument("--folder", type=Path, default=ROOT / "build" / "networks", help="for the logs of failures")
    arguments = parser.parse_args()
    names = arguments.trial or TRIALS
    runs = [(name, stack) for name in names for stack in TRIALS[name].stacks if stack in (arguments.stack or STACKS)]
    if not runs or arguments.at_once < 1:
        parser.error("these options select no trial")
    if lacking := [*(["root"] if os.geteuid() else []), *(each for each in PROGRAMS if not shutil.which(each))]:
        parser.error(f"this needs {', '.join(lacking)}; on Debian, run `apt install iproute2 nftables conntrack`")
    try:
        if any("upgrade" in name for name in names):
            environment_of(LAST_RELEASE)
        failed = asyncio.run(play_all(runs, arguments.at_once, arguments.folder.resolve()))
    except RunError as error:
        parser.error(str(error))
    except KeyboardInterrupt:
        return 130
    print(f"{len(runs) - failed} of {len(runs)} trials have passed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
