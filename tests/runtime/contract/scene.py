"""Three members of any of the five systems in virtual time, for tests that state a promise once for all of them.

`@promise("journal")` runs a coroutine on each system that has these capabilities. So a system that gains a capability
is held to its promises without a change here. VCube-PS runs twice, since large cubes have a host of their own.
"""

import asyncio
import contextlib
import itertools
import shutil

import pytest

import causalcast
from causalcast import Delivered, MembershipChanged
from causalcast.protocols import stack as stack_named
from causalcast.testing import Cluster

SYSTEMS = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu", "locamu(routed=true)")
NAMES = ("r", "r.a", "r.b")


def systems_with(*capabilities):
    return [each for each in SYSTEMS if set(capabilities) <= stack_named(each).capabilities]


def hosts_with(*capabilities):
    """The stacks with `capabilities`, each with the limits that choose its host. Three names give a small cube's."""
    stacks = systems_with(*capabilities)
    large = [pytest.param("vcube-ps", {"DENSE_MEMBERS": 2}, id="vcube-ps-large")] if "vcube-ps" in stacks else []
    return [*(pytest.param(each, {}, id=each) for each in stacks), *large]


def way_in(stack, name, addresses):
    """The arguments with which the member `name` finds the others."""
    if stack not in systems_with("join"):
        return {"peers": {peer: address for peer, address in addresses.items() if peer != name}}
    return {"join": [] if name == "r" else [addresses["r"]]}


class Scene:
    def __init__(self, stack, folder, network, limits, log):
        self.stack = stack
        self.network = network
        self.limits = limits
        self.log = log
        self.topic = "t" if self.has("subscribers") else ""
        """The topic that all members get."""
        self.groups = {}
        self.tasks = []
        self.disks = {name: folder / name for name in NAMES}

    def has(self, capability):
        return self.stack in systems_with(capability)

    def open(self, name, *, journal=False, **options):
        addresses = {each: f"{each}:7400" for each in NAMES}
        self.disks[name].mkdir(exist_ok=True)
        options = way_in(self.stack, name, addresses) | {"stack": self.stack, "compression": "never"} | options
        if journal and self.has("journal"):
            options["journal"] = self.disks[name] / "journal"
        self.groups[name] = causalcast.open(name, listen=addresses[name], **options)
        return self.groups[name]

    async def start(self, name, **options):
        return await self.open(name, **options).__aenter__()

    async def start_all(self, last=None, **options):
        """Start all, and subscribe them to `topic`. `last` has further options for `r.b`."""
        groups = []
        for name in NAMES:
            groups.append(await self.start(name, **options, **(last if last and name == "r.b" else {})))
        for group in groups if self.topic else ():
            await group.topic(self.topic).subscribe()
        await asyncio.sleep(2)
        return groups

    def spawn(self, work):
        self.tasks.append(asyncio.create_task(work))
        return self.tasks[-1]

    def read(self, *groups):
        """Iterate each group in a task, and return the lists that get their events."""

        async def iterate(group, events):
            with contextlib.suppress(causalcast.EvictedError):
                async for event in group:
                    events.append(event)

        lists = [[] for _ in groups]
        for group, events in zip(groups, lists, strict=True):
            self.spawn(iterate(group, events))
        return lists

    async def send(self, group, numbers, topic=None):
        return [await group.broadcast(b"%d" % each, self.topic if topic is None else topic) for each in numbers]

    def silence(self, name):
        """Let the line of a member die without a reset."""
        for link in itertools.permutations(NAMES, 2):
            if name in link:
                self.network.cut(*link)

    def heal(self):
        """End all outages, which have outlasted the connections."""
        for link in itertools.combinations(NAMES, 2):
            self.network.reset(*link)
        self.network.mend_all()
        self.network.divide({})

    async def kill(self, name):
        """End a member without a word, and keep its disk as it is now."""
        self.network.divide({name: 1})
        disk = self.disks[name]
        self.disks[name] = shutil.copytree(disk, disk.with_name(f"{disk.name}+"))
        await self.groups.pop(name).close(0)
        self.network.divide({})


def promise(*capabilities):
    """Make a test of a coroutine that takes a `Scene`, for each system with all of `capabilities`."""

    def decorate(story):
        @pytest.mark.parametrize(("stack", "host_limits"), hosts_with(*capabilities))
        def test(stack, host_limits, tmp_path, limits, caplog):
            limits(**host_limits)

            async def main():
                scene = Scene(stack, tmp_path, cluster.network, limits, caplog)
                try:
                    await story(scene)
                finally:
                    for task in scene.tasks:
                        task.cancel()
                    await asyncio.gather(*(group.close(0) for group in scene.groups.values()))

            with Cluster(1) as cluster:
                cluster.run(main(), 5000)

        test.__doc__ = story.__doc__
        return test

    return decorate


def got(events):
    """The numbers in the payloads of the messages among `events`."""
    return [int(event.message.payload) for event in events if isinstance(event, Delivered)]


def named(events, field):
    """All that the `MembershipChanged` among `events` have in `field`."""
    return [each for event in events if isinstance(event, MembershipChanged) for each in getattr(event, field)]


async def next_message(group):
    while not isinstance(event := await anext(group), Delivered):
        pass
    return event.message


async def until(condition, seconds=60):
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.1)
