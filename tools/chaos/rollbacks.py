"""Journals go back in time while three members write: `python -m chaos.rollbacks --seconds 600`.

Groups with state, replicas and sites suffer losses of power, restored disks and clones. After each fault the network
heals, and all members must become equal. Each acknowledged write must then be there, once, or in a list of lost writes.
A loss of power may cost no acknowledged write and no member its identity.
"""

import argparse
import asyncio
import contextlib
import itertools
import os
import random
import secrets
import shutil
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final, get_args

from chaos.machine import Machine, UnavailableError
from chaos.machine_main import Kind, Orders, State
from harness.network import Network
from harness.ports import HOST, free_port
from harness.processes import RunError
from harness.releases import environment_of

NAMES: Final = ("paris", "tokyo", "lima")
FAULTS: Final = ("power", "blackout", "restore", "clone")
PAUSE_SECONDS: Final = 0.04
"""Mean time between two requests to one machine."""
CONFIRM_SECONDS: Final = 0.5
OPEN_SECONDS: Final = 30.0
"""How long a fault waits for a member that starts, before it goes on without."""
WORK_SECONDS: Final = 5.0
"""How long a step of a fault waits for confirmed writes, which a member that has noticed a fork does not get."""
OPERATOR_SECONDS: Final = 5.0
"""How long a conflict stands before the operator acts, and between two of the operator's commands."""
POLL_SECONDS: Final = 0.1


class Ledger:
    """The ledger knows which writes must not vanish without a word."""

    def __init__(self) -> None:
        self.owed: set[str] = set()
        """Confirmed by two members, or seen at all of them."""
        self.on_one_disk: dict[str, set[str]] = {}
        """By machine: confirmed by its disk alone, and owed as long as that disk exists."""
        self.confirmations: Counter[str] = Counter()
        """By machine: requests that two members have confirmed."""
        self.listed = 0
        self._numbers = itertools.count()

    def new_writes(self, count: int) -> list[str]:
        """Return writes that nobody has made yet."""
        return [f"w{next(self._numbers)}w" for _ in range(count)]

    def acknowledge(self, machine: Machine, writes: list[str], members: int) -> None:
        """Note that so many members have confirmed the writes."""
        if members == 1:
            self.on_one_disk.setdefault(machine.label, set()).update(writes)
        elif members > 1:
            self.owed.update(writes)
            self.confirmations[machine.label] += 1

    def missing(self, found: set[str]) -> set[str]:
        """Return the acknowledged writes that are not among these."""
        return self.owed.union(*self.on_one_disk.values()) - found

    def settle(self, found: set[str]) -> None:
        """Begin anew from what all members have, after the rest was found in lists."""
        self.listed += len(self.missing(found))
        self.owed, self.on_one_disk = found, {}


class Run:
    """A run has three members of one kind, and inflicts one fault at a time."""

    def __init__(self, network: Network, folder: Path, kind: Kind, options: argparse.Namespace) -> None:
        self.machines: list[Machine] = []
        self.ledger = Ledger()
        self.counts: Counter[str] = Counter()
        self._network, self._folder, self._kind, self._options = network, folder, kind, options
        self._draw = random.Random(f"{options.seed}/{kind}")
        self._environment = environment_of(options.release) if options.release else dict(os.environ)
        self._labels = itertools.count()
        self._cut: list[frozenset[str]] = []
        self._listed: set[str] = set()
        """What was in the lists of disks that are gone."""
        self._join: list[str] = []
        self._backups: dict[str, list[Path]] = {name: [] for name in NAMES}
        self._identities: list[str] = []

    async def begin(self) -> None:
        """Start the members with one list of addresses, and wait until they are a group."""
        for name in NAMES:
            self._join.append((await self._add(name)).orders.advertise)
        for machine in self.machines:
            machine.start()
        await self._settle(may_copy=True)

    async def inflict(self, fault: str) -> None:
        """Carry out a fault under load, heal, and judge. Raises `RunError`."""
        self.counts[fault] += 1
        self._note(f"{fault} {self.counts[fault]}")
        victim, first, second = self._draw.sample(self.machines, len(NAMES))
        # The worst case: only `first` sees what the victim will forget, and only `second` meets it afterwards.
        worst = self.counts[fault] == 1 or self._draw.random() < 0.5
        before, after = ([second], [first]) if worst else self._draw.choices([[victim], [first], [second], []], k=2)
        self._partition(before)
        if fault == "restore":
            await self._restore(victim, after)
        elif fault == "clone":
            await self._clone(victim, [*{victim, *after}])
        else:
            others = [first, second] if fault == "blackout" else [first] * self._draw.randrange(2)
            await self._lose_power([victim, *others], after)
        self._partition([])
        await self._settle(may_copy=fault in ("restore", "clone"))

    # ------------------------------------------------------------------ faults

    async def _lose_power(self, victims: list[Machine], apart: list[Machine]) -> None:
        async with self._writing():
            await self._work(victims[0])
            for machine in victims:
                machine.kill()
        dropped = [machine.label for machine in victims if machine.disk.lose_power()]
        self._note(f"{[machine.label for machine in victims]} lose power; unsynced data at {dropped}")
        self.counts["disks that went back"] += len(dropped)
        await self._come_back(victims, apart)

    async def _restore(self, victim: Machine, apart: list[Machine]) -> None:
        async with self._writing():
            backup = self._back_up(victim)
            await self._work(victim)
            victim.kill()
        if self.counts["restore"] > 1 and self._draw.random() < 0.25:
            backup = self._backups[victim.name][0]
        self._note(f"{victim.label} is restored from {backup.name}")
        self._listed |= victim.listed()
        victim.disk.restore(backup)
        self.ledger.on_one_disk.pop(victim.label, None)
        await self._come_back([victim], apart)

    async def _clone(self, victim: Machine, apart: list[Machine]) -> None:
        async with self._writing():
            backup = self._back_up(victim)
            await self._work(victim)
        clone = await self._add(victim.name)
        self._note(f"{clone.label} is a clone of {victim.label}")
        clone.disk.restore(backup)
        await clone.confirm_move()  # the operator's mistake
        await self._come_back([clone], apart)
        if self._kind != "store":  # a clone that has never run proves nothing, but a site may refuse a name in use
            clone.check()
        if self._draw.random() < 0.5:
            self._partition([])
            async with self._writing():
                await asyncio.sleep(self._draw.uniform(0, WORK_SECONDS))
        gone, kept = self._draw.sample([victim, clone], 2)
        self._note(f"{gone.label} is switched off for good")
        gone.kill()
        self._listed |= gone.listed()
        self.machines.remove(gone)
        self.ledger.on_one_disk.pop(gone.label, None)
        self._join[NAMES.index(kept.name)] = kept.orders.advertise
        kept.may_be_refused = True

    async def _come_back(self, machines: list[Machine], apart: list[Machine]) -> None:
        for link in self._cut:
            self._network.reset(link)  # what the cut has held must not arrive after all
        self._partition(apart)
        for machine in machines:
            machine.start()
        async with self._writing():
            await self._until_open(machines[0])
            await self._work(machines[0])

    def _partition(self, side: list[Machine]) -> None:
        """Cut these machines off from the others, in place of the last cut."""
        self._note(f"cut off: {[machine.label for machine in side]}")
        healed = self._cut
        self._cut = [
            frozenset((one.label, other.label)) for one in side for other in self.machines if other not in side
        ]
        self._network.cut(self._cut)
        self._network.heal(healed)

    def _back_up(self, machine: Machine) -> Path:
        """Make a backup. The first of each member is kept, and the latest."""
        backups = self._backups[machine.name]
        if len(backups) > 1:
            shutil.rmtree(backups.pop())
        backups.append(self._folder / f"{machine.name}.backup{self.counts['restore'] + self.counts['clone']}")
        machine.back_up(backups[-1])
        return backups[-1]

    # ------------------------------------------------------------------ load

    @contextlib.asynccontextmanager
    async def _writing(self) -> AsyncIterator[None]:
        """Write at every machine during the block. Requests under way end before it does, so that none is unnoted."""
        over = asyncio.Event()

        async def write_at(machine: Machine) -> None:
            draw = random.Random()
            while not over.is_set():
                (members,) = draw.choices((0, 1, 2), (5, 1, 4))
                with contextlib.suppress(UnavailableError):
                    await self._write(machine, members, CONFIRM_SECONDS)
                await asyncio.sleep(draw.expovariate(1 / PAUSE_SECONDS))

        writers = asyncio.gather(*map(write_at, self.machines))
        try:
            yield
        finally:
            over.set()
            await writers

    async def _write(self, machine: Machine, members: int, seconds: float) -> bool:
        writes = self.ledger.new_writes(2)
        if confirmed := await machine.client.write(writes, members, seconds):
            self.ledger.acknowledge(machine, writes, members)
        return confirmed

    async def _work(self, machine: Machine) -> None:
        """Wait until another member has confirmed some writes of `machine`, or for a while if none does."""
        goal = self.ledger.confirmations[machine.label] + self._draw.randint(2, 20)
        end = time.monotonic() + WORK_SECONDS
        while self.ledger.confirmations[machine.label] < goal and time.monotonic() < end:
            await asyncio.sleep(POLL_SECONDS)

    async def _until_open(self, machine: Machine) -> None:
        end = time.monotonic() + OPEN_SECONDS
        while time.monotonic() < end:
            with contextlib.suppress(UnavailableError):
                await machine.client.state()
                return
            await asyncio.sleep(POLL_SECONDS)

    # ------------------------------------------------------------------ verdict

    async def _settle(self, *, may_copy: bool) -> None:
        end, calm = time.monotonic() + self._options.patience, time.monotonic()
        while True:
            for machine in self.machines:
                machine.check()
            try:
                states = [await machine.client.state() for machine in self.machines]
                if not (conflicts := [state.conflict for state in states if state.conflict]):
                    calm = time.monotonic()
                elif may_copy and time.monotonic() > calm + OPERATOR_SECONDS:
                    calm = time.monotonic()
                    await self._play_operator(states)
                problem = f"a conflict stands: {conflicts[0]}" if conflicts else await self._judge(may_copy=may_copy)
            except UnavailableError as error:
                problem = f"a member does not serve: {error}"
            if not problem:
                return
            if time.monotonic() > end:
                raise RunError(f"{self._options.patience:g} s after the network healed, {problem}")
            await asyncio.sleep(POLL_SECONDS * 3)

    async def _judge(self, *, may_copy: bool) -> str:
        """Return what is not yet as it should be. If all is, settle the ledger."""
        everywhere = True
        for machine in self.machines:
            with contextlib.suppress(UnavailableError):
                if await self._write(machine, len(NAMES), OPERATOR_SECONDS):
                    continue
            everywhere = False
            break
        states = [await machine.client.state() for machine in self.machines]
        contents = [await machine.client.contents() for machine in self.machines]
        (found, count), identities = contents[0], [state.identity for state in states]
        if len({state.digest for state in states}) > 1 or any(each != contents[0] for each in contents):
            shared = len(found.intersection(*(writes for writes, _ in contents)))
            sizes = [len(writes) for writes, _ in contents]
            return f"the members differ: {identities} have {sizes} writes, {shared} in common"
        if not everywhere or any(state.members != len(NAMES) for state in states):
            return f"{identities} are no whole group: they count {[state.members for state in states]} members"
        if count != len(found):
            return f"{len(found)} writes were applied {count} times"
        if not may_copy and identities != self._identities:
            raise RunError(f"a loss of power has made {identities} of {self._identities}")
        listed = self._listed.union(*(machine.listed() for machine in self.machines)) if may_copy else set[str]()
        if missing := self.ledger.missing(found) - listed:
            return f"{len(missing)} acknowledged writes are gone and in no list, such as {min(missing)}"
        self.counts["new copies"] += len(set(identities) - set(self._identities or identities))
        self._identities = identities
        for machine in self.machines:
            machine.may_be_refused = False
        self.ledger.settle(found)
        self._note(f"{identities} are equal, with {len(found)} writes")
        return ""

    async def _play_operator(self, states: list[State]) -> None:
        """Keep the member that lacks the fewest acknowledged writes, and make one that reports a conflict give way."""
        lacking = [
            len(self.ledger.missing((await machine.client.contents())[0])) if state.digest else sys.maxsize
            for machine, state in zip(self.machines, states, strict=True)
        ]
        best = lacking.index(min(lacking))
        others = [place for place in range(len(states)) if place != best]
        loser = max(
            others, key=lambda place: (states[place].digest != states[best].digest, bool(states[place].conflict))
        )
        self._note(f"the operator makes {self.machines[loser].label} give way to {self.machines[best].name}")
        self.counts["commands of the operator"] += 1
        await self.machines[loser].client.resync(self.machines[best].name)

    async def _add(self, name: str) -> Machine:
        folder, listen = self._folder / f"{name}{next(self._labels)}", free_port()
        orders = Orders(
            kind=self._kind,
            port=free_port(),
            lost=f"{folder}.lost",
            name=name,
            listen=f"{HOST}:{listen}",
            advertise=f"{HOST}:{await self._network.add(folder.name, listen)}",
            join=self._join,
            durability=self._options.durability,
        )
        self.machines.append(machine := Machine(folder, orders, self._environment))
        return machine

    def _note(self, line: str) -> None:
        with (self._folder / "faults.log").open("a") as log:
            log.write(f"{time.strftime('%H:%M:%S')} {line}\n")


async def _run(kind: Kind, seconds: float, options: argparse.Namespace) -> bool:
    folder = (options.out / kind).resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    fault = "the start"
    async with Network() as network:
        run = Run(network, folder, kind, options)
        try:
            await run.begin()
            end = time.monotonic() + seconds
            for number, fault in enumerate(itertools.cycle(options.faults), 1):
                await run.inflict(fault)
                if number >= len(options.faults) and time.monotonic() > end:
                    break
        except RunError as error:
            print(f"FAILED {kind}, {fault}: {error}; see {folder}", flush=True)
            return False
        finally:
            for machine in run.machines:
                machine.kill()
    counts = ", ".join(f"{what} {count}" for what, count in run.counts.items())
    print(f"ok     {kind}: all equal with {len(run.ledger.owed):,} writes, {run.ledger.listed} more in lists; {counts}")
    return True


def main() -> int:
    """Run; the status is 1 if any kind fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=600, help="for all kinds; each has every fault at least once")
    parser.add_argument("--kinds", nargs="+", choices=get_args(Kind), default=get_args(Kind))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS, help="a blackout hits all members")
    parser.add_argument("--durability", choices=("interval", "every-message"), default="interval")
    parser.add_argument("--patience", type=float, default=90, help="seconds in which members must become equal")
    parser.add_argument("--release", help="run this release or commit in place of the checkout")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--out", type=Path, default=Path("build/chaos-rollbacks"), help="gets disks and logs")
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    passed = [asyncio.run(_run(kind, options.seconds / len(options.kinds), options)) for kind in options.kinds]
    return int(not all(passed))


if __name__ == "__main__":
    sys.exit(main())
