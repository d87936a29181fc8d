"""What all five systems promise of a start: who founds, what a waiting process says, and how restarts end."""

import asyncio
import itertools
import shutil

import causalcast
from tests.runtime.contract.scene import NAMES, got, promise, until, way_in


async def start_together(scene, lists):
    """Start a member for each name in `lists`, which has the names on its `join` list."""
    for name, listed in lists.items():
        join = [f"{each}:7400" for each in listed]
        scene.groups[name] = causalcast.open(name, listen=f"{name}:7400", join=join, stack=scene.stack)
    return await asyncio.gather(*(scene.groups[name].__aenter__() for name in lists))


def usual_way_in(scene):
    """The options of a member that can be started again: where all members are alike, they share one `join` list."""
    is_tree = scene.stack.startswith("locamu")
    return {"join": [f"{name}:7400" for name in NAMES]} if scene.has("join") and not is_tree else {}


async def enter_watched(group):
    """Enter `group`, and return each text that its status has shown meanwhile. None may be empty."""
    entering = asyncio.ensure_future(group.__aenter__())
    waits = []
    try:
        while not (await asyncio.wait([entering], timeout=0.3))[0]:
            status = group.status()
            assert status.waiting or status.phase != "joining", f"{status.name} does not say what it waits for"
            waits.append(status.waiting)
    finally:
        entering.cancel()
        await asyncio.wait([entering])
    return waits, entering.exception()


class Supervisor:
    """Runs the members with their usual options, and starts each again a second after it has failed."""

    def __init__(self, scene, *, journal):
        self.scene = scene
        self.options = {"journal": journal, **usual_way_in(scene)}
        self.runs = {}
        self.events = {}
        """The events of each member that has entered."""
        self.errors = []

    def start(self, name):
        self.runs[name] = self.scene.spawn(self._run(name))

    async def _run(self, name):
        while True:
            group = self.scene.open(name, **self.options)
            _, error = await enter_watched(group)
            if error is None:
                events = self.events[name] = []
                try:
                    async for event in group:
                        events.append(event)
                except causalcast.EvictedError as evicted:
                    error = evicted
                del self.events[name]
            assert isinstance(error, causalcast.JoinError | causalcast.EvictedError), error
            self.errors.append(error)
            await group.close()
            await asyncio.sleep(1)

    async def kill(self, name, *, loses_disk=False):
        self.runs.pop(name).cancel()
        self.events.pop(name, None)
        await self.scene.kill(name)
        if loses_disk:
            shutil.rmtree(self.scene.disks[name])

    async def assert_one_healthy_group(self):
        await asyncio.sleep(20)
        for run in self.runs.values():
            assert not run.done(), run.result()
        assert self.events.keys() == set(NAMES), self.errors
        await assert_all_hear_each_other(
            self.scene, [self.scene.groups[name] for name in self.events], self.events.values()
        )


async def assert_all_hear_each_other(scene, groups, lists):
    """Every member gets a message of every other, and none reports any trouble."""
    for group in groups if scene.topic else ():
        await group.topic(scene.topic).subscribe()
    for events in lists:
        events.clear()
    for number, group in enumerate(groups):
        await scene.send(group, [number])
    await until(lambda: all({*got(events), own} >= {*range(len(groups))} for own, events in enumerate(lists)))
    for status in (group.status() for group in groups):
        assert (status.phase, status.waiting, status.conflict, status.silent) == ("member", "", "", {})


@promise("join")
async def test_members_that_start_together_with_one_join_list_form_one_group(scene):
    names = ["web-2", "web-0", "web-1"]
    groups = await start_together(scene, dict.fromkeys(names, names))
    lists = scene.read(*groups)
    await asyncio.sleep(5)
    await assert_all_hear_each_other(scene, groups, lists)


@promise("join")
async def test_a_joiner_passes_over_addresses_that_hang(scene):
    await scene.start("r")
    scene.read(scene.groups["r"])
    async with causalcast.open("x", listen="x:7400"), causalcast.open("y", listen="y:7400"):
        scene.network.cut("r.a", "x")
        scene.network.cut("r.a", "y")
        async with asyncio.timeout(3):
            joiner = await scene.start("r.a", join=["x:7400", "y:7400", "r:7400"])
    assert joiner.status().phase == "member"


@promise()
async def test_a_start_names_the_member_that_hangs(scene):
    await scene.start("r")
    scene.silence("r.a")
    waits, _ = await enter_watched(scene.open("r.a"))
    assert waits
    assert all("r:7400" in each for each in waits), waits


@promise("join")
async def test_a_start_names_the_contact_that_is_down(scene):
    waits, error = await enter_watched(scene.open("r.a"))
    assert isinstance(error, causalcast.JoinError)
    assert all("r:7400 cannot be reached" in each for each in waits), waits


@promise()
async def test_a_start_says_that_another_process_has_its_name(scene):
    scene.read(*await scene.start_all())
    options = {"stack": scene.stack, **way_in(scene.stack, "r.b", {name: f"{name}:7400" for name in NAMES})}
    waits, error = await enter_watched(causalcast.open("r.b", listen="elsewhere:7400", **options))
    assert isinstance(error, causalcast.JoinError)
    assert all("r.b" in each for each in waits), waits


@promise()
async def test_a_start_on_slow_links_always_says_what_it_waits_for(scene):
    scene.network.latency_s.update(dict.fromkeys(itertools.permutations(NAMES, 2), 0.4))
    supervisor = Supervisor(scene, journal=True)
    for name in NAMES:
        supervisor.start(name)
    for loses_disk in (False, True):
        await supervisor.assert_one_healthy_group()
        await supervisor.kill("r.b", loses_disk=loses_disk)
        supervisor.start("r.b")
    await supervisor.assert_one_healthy_group()


@promise()
async def test_overlapping_restarts_without_journals_end_in_one_healthy_group(scene):
    supervisor = Supervisor(scene, journal=False)
    for name in NAMES:
        supervisor.start(name)
    for first, *others in itertools.permutations(NAMES):
        await supervisor.assert_one_healthy_group()
        # The first is back while the others still know its predecessor.
        await supervisor.kill(first)
        supervisor.start(first)
        for name in others:
            await asyncio.sleep(0.3)
            await supervisor.kill(name)
        for name in others:
            await asyncio.sleep(0.7)
            supervisor.start(name)
    await supervisor.assert_one_healthy_group()
    assert not [error for error in supervisor.errors if isinstance(error, causalcast.JoinError)]


@promise("journal")
async def test_a_group_that_loses_any_two_disks_at_once_ends_healthy(scene):
    supervisor = Supervisor(scene, journal=True)
    for name in NAMES:
        supervisor.start(name)
    for lost in itertools.combinations(NAMES, 2):
        await supervisor.assert_one_healthy_group()
        for name in reversed(lost):
            await supervisor.kill(name, loses_disk=True)
        for name in lost:
            supervisor.start(name)
    await supervisor.assert_one_healthy_group()


@promise("join", "journal")
async def test_a_member_without_its_disk_that_starts_with_the_others_enters_their_group(scene):
    await scene.start_all(journal=True)
    for name in NAMES:
        await scene.kill(name)
    shutil.rmtree(scene.disks["r"])
    entering = scene.spawn(scene.start("r", journal=True, **usual_way_in(scene)))
    await asyncio.sleep(0.8)
    lists = scene.read(*await asyncio.gather(*(scene.start(name, journal=True) for name in NAMES[1:])))
    await scene.send(await entering, [1], "")
    await until(lambda: all(got(events) == [1] for events in lists))


@promise("join")
async def test_a_busy_consumer_does_not_delay_a_join(scene):
    """It has taken none of its messages. The joiner gets only those after its join, and the consumer gets all."""
    consumer = await scene.start("r")
    producer = await scene.start("r.a", send_only=True)
    await scene.send(producer, range(1000), "")
    await asyncio.sleep(1)
    async with asyncio.timeout(2):
        joiner = await scene.start("r.b")
    await scene.send(producer, [1000], "")
    await asyncio.sleep(1)
    await scene.send(joiner, [1001], "")
    early, late = scene.read(consumer, joiner)
    await until(lambda: got(early) == list(range(1002)) and got(late) == [1000])
