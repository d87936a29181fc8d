"""Programs that use `causalcast.open` with default options, on the five systems, in virtual time.

A program returns its outcome as text, numbers and lists. An exception is an outcome too. The seconds from its last call
of `Team.mark` to its end are reported beside it, so that a new wait shows.

Only what no plan of `chaos.groups` does belongs here, such as the forms of results, and the end of a whole group.
"""

import asyncio
import copy
import functools
import json
import pickle
import random
import shutil
import tempfile
from pathlib import Path

import causalcast
from causalcast.testing import Cluster

TCB = ("tcb-dynamic",)
OVERLAYS = ("pc", "cptcast")
CUBE = ("vcube-ps",)
TREES = ("locamu", "locamu(routed=true)")
STACKS = (*TCB, *OVERLAYS, *CUBE, *TREES)
WITH_JOURNALS = (*TCB, *CUBE, *TREES)
NAMES = ("hq", "hq.a", "hq.b", "hq.a.x", "hq.b.y")
SIZES = dict.fromkeys((*TCB, *OVERLAYS), (3,)) | dict.fromkeys(TREES, (4,)) | dict.fromkeys(CUBE, (3, 5))
"""The usual numbers of members. Four names give a tree of three levels, and five get the host of large cubes."""
REST_S = 2
PROGRAMS = {}


def program(stacks=STACKS, sizes=(), **variants):
    """Register a program. Each further keyword names a variant, and has the arguments with which that is called."""

    def register(story):
        for variant, arguments in (variants or {"": {}}).items():
            name = f"{story.__name__} {variant}".strip().replace("_", " ")
            PROGRAMS[name] = functools.partial(story, **arguments), stacks, sizes
        return story

    return register


class Team:
    """The members of one program, and what each has got."""

    def __init__(self, network, stack, size, folder):
        self.network = network
        self.stack = stack
        self.names = NAMES[:size]
        self.first = self.names[0]
        self.last = self.names[-1]
        self.listed = [*self.names]
        """The names in the settings of a cube."""
        self.disks = {name: folder / name for name in NAMES}
        self.groups = {}
        self.got = {}
        self.tasks = []
        self.mark()

    def mark(self):
        """Begin the step whose time counts."""
        self.marked_at = asyncio.get_running_loop().time()

    def way_in(self, name):
        if self.stack in CUBE:
            return {"peers": {each: f"{each}:7400" for each in self.listed if each != name}}
        if self.stack in TREES:
            parent = name.rpartition(".")[0]
            return {"join": [f"{parent}:7400"] if parent else []}
        return {"join": [f"{each}:7400" for each in self.names[:1]]}

    async def start(self, name, *, journal=False, reads=True, **options):
        if journal:
            self.disks[name].mkdir(exist_ok=True)
            options["journal"] = self.disks[name] / "journal"
        if not options.keys() & {"join", "peers"}:
            options |= self.way_in(name)
        options.setdefault("stack", self.stack)
        group = await causalcast.open(name, listen=f"{name}:7400", **options).__aenter__()
        self.groups[name] = group
        self.got[name] = []
        if reads:
            self.tasks.append(asyncio.create_task(self._read(group, self.got[name])))
        return group

    async def _read(self, group, got):
        try:
            async for event in group:
                got.append(event)
        except causalcast.CausalcastError as error:
            got.append(error)

    async def run(self, rest_s=REST_S, **options):
        """Start all in turn, and have each send a greeting."""
        groups = [await self.start(name, **options) for name in self.names]
        await asyncio.sleep(rest_s)
        for group in groups:
            await group.broadcast(b"hello")
        await asyncio.sleep(rest_s)
        self.mark()
        return groups

    async def crash(self, name):
        """End a member without a word, and keep its disk as it is now."""
        self.network.divide({name: 1})
        if (disk := self.disks[name]).exists():
            self.disks[name] = shutil.copytree(disk, disk.with_name(f"{disk.name}+"))
        await self.groups.pop(name).close(0)
        self.network.divide({})

    def messages(self, name):
        return [each.message for each in self.got[name] if isinstance(each, causalcast.Delivered)]

    async def reach(self, sender, payload=b"probe", topic=""):
        """Have `sender` broadcast, and return the names that get the message within a few seconds."""
        await self.groups[sender].broadcast(payload, topic)
        await asyncio.sleep(REST_S)
        return self.hearers(payload)

    def hearers(self, payload):
        return sorted(name for name in self.groups for each in self.messages(name) if each.payload == payload)


async def endings(calls):
    """Return how the `calls` end, which run at the same time."""
    results = await asyncio.gather(*calls, return_exceptions=True)
    return sorted({type(each).__name__ if isinstance(each, Exception) else "ok" for each in results})


async def leave_in_turn(groups):
    return [await endings([group.leave()]) for group in groups]


# ---------------------------------------------------------------------- starts


@program()
async def start_in_turn(team):
    for name in team.names:
        await team.start(name)
    return [group.identity for group in team.groups.values()], await team.reach(team.last)


@program()
async def start_in_reverse(team):
    async def start(turn, name):
        await asyncio.sleep(turn / 2)
        await team.start(name)

    await asyncio.gather(*(start(turn, name) for turn, name in enumerate(reversed(team.names))))
    await asyncio.sleep(REST_S)
    return await team.reach(team.last)


@program(TREES)
async def start_a_root_that_lists_itself_and_its_children(team):
    family = [f"{name}:7400" for name in team.names if name.count(".") < 2]
    await asyncio.gather(team.start(team.first, join=family), *map(team.start, team.names[1:]))
    return await team.reach(team.last)


@program(TCB)
async def start_with_peers(team):
    for name in team.names:
        await team.start(name, peers={each: f"{each}:7400" for each in team.names})
    return await team.reach(team.last)


@program(TCB)
async def leave_with_peers_and_no_stack(team):
    groups = await team.run(peers={each: f"{each}:7400" for each in team.names}, stack=None)
    await groups[-1].leave()
    await asyncio.sleep(REST_S)
    changes = [each for each in team.got[team.first] if isinstance(each, causalcast.MembershipChanged)]
    return [name for each in changes for name in each.left], groups[0].members.names


@program(sizes=(2,))
async def start_alone(team):
    group = await team.start(team.first)
    tag = await group.broadcast(b"alone")
    return tag.origin, tag.counter, group.status().phase, await endings([group.close()])


@program(sizes=(2,))
async def start_with_another_group_name(team):
    await team.start(team.first)
    await team.start(team.last, group="other")
    return await team.reach(team.last)


# ---------------------------------------------------------------------- messages


@program()
async def send_and_read(team):
    groups = await team.run()
    tags = [await groups[-1].broadcast(b"%d" % number) for number in range(3)]
    await asyncio.sleep(REST_S)
    got = [(each.payload.decode(), each.topic, each.tag.origin, each.tag.counter) for each in team.messages(team.first)]
    kinds = sorted({type(each).__name__ for each in team.got[team.first]})
    ids = {each.id for name in team.names for each in team.messages(name)}
    return [str(tag.dot) for tag in tags], got[-3:], len(got), len(ids), kinds


@program((*TCB, *CUBE, *TREES), sizes=(2,))
async def print_an_id(team):
    await team.run()
    (message,) = team.messages(team.last)
    return message.id == f"{message.tag.origin}:{message.tag.counter}"


@program(sizes=(2,))
async def copy_and_store_a_message(team):
    await team.run()
    (message,) = team.messages(team.first)
    copies = pickle.loads(pickle.dumps(message)), copy.deepcopy(message)
    tags = causalcast.Tag.from_json(message.tag.to_json()), causalcast.Tag.from_bytes(message.tag.to_bytes())
    return [each == message and each.id == message.id for each in copies], [each == message.tag for each in tags]


@program()
async def read_the_status(team):
    groups = await team.run()
    status = groups[-1].status()
    json.dumps(dict(status))
    trouble = status.obstacle, status.conflict, status.waiting, status.alone, [*status.silent]
    return status.identity, status.phase, status.broadcasts, status.deliveries, trouble, sorted(groups[-1].members)


@program((*TCB, *OVERLAYS, *TREES), sizes=(2,))
async def read_the_status_amid_a_burst(team):
    *_, sender = await team.run()
    for _ in range(40):
        await sender.broadcast(b"order")
    status = sender.status()
    return status.broadcasts, status.unstable, [(link.lag, link.lacks, link.unacknowledged) for link in status.links]


@program((*CUBE, *TREES))
async def subscribe_publish_and_unsubscribe(team):
    groups = await team.run()
    for group in groups[0], groups[-1]:
        await group.topic("news").subscribe()
    before = await team.reach(team.first, b"before", "news")
    await groups[-1].topic("news").unsubscribe()
    return before, await team.reach(team.first, b"after", "news")


@program(sizes=(2,))
async def only_send(team):
    await team.start(team.first)
    sender = await team.start(team.last, send_only=True, reads=False)
    await sender.broadcast(b"order")
    await sender.close()
    await asyncio.sleep(REST_S)
    return team.hearers(b"order")


@program(TCB, stable={"waits": False}, replicated={"waits": True})
async def wait_until(team, waits):
    groups = await team.run(journal=True)
    tag = await groups[0].broadcast(b"order")
    if waits:
        await groups[0].replicated(tag, len(groups))
    else:
        await asyncio.sleep(1)
    return groups[0].holders(tag), waits or causalcast.Stable(tag) in team.got[team.first]


# ---------------------------------------------------------------------- failures and restarts


@program(TCB, without_a_journal={"journal": False}, with_its_journal={"journal": True})
async def lose_a_member(team, journal):
    first, *_ = await team.run(journal=journal)
    await team.crash(team.last)
    await asyncio.sleep(75)
    return sorted(first.members), sorted(first.status().silent)


@program()
async def run_the_whole_program_twice(team):
    await endings(group.close() for group in await team.run())
    await team.run()
    return [len(team.messages(name)) for name in team.names]


@program(WITH_JOURNALS)
async def run_it_twice_with_journals(team):
    await endings(group.close() for group in await team.run(journal=True))
    await team.run(journal=True)
    return sorted((each.tag.origin, each.tag.counter) for each in team.messages(team.first))


@program(sizes=(2,))
async def keep_a_table_of_ids_over_two_groups(team):
    table = set()
    for _ in range(2):
        groups = await team.run()
        table.update(each.id for each in team.messages(team.first))
        await endings(group.close() for group in groups)
    return len(table)


@program(WITH_JOURNALS, sizes=(2,))
async def get_an_unacknowledged_message_again(team):
    options = {"journal": True, "redeliver": True}
    await team.run(**options)
    (before,) = team.messages(team.last)
    await team.groups[team.last].commit()
    await team.crash(team.last)
    await team.start(team.last, **options)
    await asyncio.sleep(REST_S)
    return [each.id == before.id for each in team.messages(team.last) if each.tag.origin == before.tag.origin]


# ---------------------------------------------------------------------- ends


@program()
async def close_together(team):
    return await endings(group.close() for group in await team.run(rest_s=0))


@program(sizes=(2,))
async def leave_as_a_pair(team):
    return await endings(group.leave() for group in await team.run())


@program(at_rest={"rest_s": REST_S}, just_after_sending={"rest_s": 0})
async def leave_together(team, rest_s):
    return await endings(group.leave() for group in await team.run(rest_s))


@program(from_the_first={"step": 1}, from_the_last={"step": -1}, unread={"step": -1, "reads": False})
async def leave_one_by_one(team, step, reads=True):
    return await leave_in_turn((await team.run(reads=reads))[::step])


@program(CUBE)
async def leave_beside_a_spare_name(team):
    team.listed.append("spare")
    return await leave_in_turn(await team.run())


@program()
async def leave_after_the_others_have_closed(team):
    first, *others = await team.run()
    await endings(group.close() for group in others)
    return await endings([first.leave()])


@program()
async def leave_after_a_crash(team):
    *living, _ = await team.run()
    await team.crash(team.last)
    await asyncio.sleep(20)
    team.mark()
    return await leave_in_turn(reversed(living))


# ---------------------------------------------------------------------- running them


async def _play(network, story, stack, size, folder):
    team = Team(network, stack, size, folder)
    try:
        outcome = await story(team)
    except causalcast.CausalcastError as error:
        outcome = type(error).__name__
    seconds = asyncio.get_running_loop().time() - team.marked_at
    await endings(group.close(0) for group in team.groups.values())
    for task in team.tasks:
        task.cancel()
    return outcome, round(seconds, 1)


def _run(story, stack, size):
    random.seed(1)
    with tempfile.TemporaryDirectory() as folder, Cluster(1) as cluster:
        return cluster.run(_play(cluster.network, story, stack, size, Path(folder)), 1000)


def cases():
    """Yield the name of each case, and a function that returns its outcome and its seconds."""
    for name, (story, stacks, sizes) in PROGRAMS.items():
        for stack in stacks:
            for size in sizes or SIZES[stack]:
                yield f"{name}: {stack}, {size}", functools.partial(_run, story, stack, size)
