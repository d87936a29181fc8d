"""Start, end and watch the buses of a `Scene`."""

import asyncio
import logging

import causalcast

SMALL_BOUNDS = {
    "BUS_BACKLOG_BYTES": 2**20,
    "UNCONFIRMED_BYTES": 2**20,
    "RESEND_BYTES": 2**20,
    "RETAINED_BYTES": 2**20,
    "OWN_BYTES": 2**21,
    "PAGE_WEIGHT": 2**16,
}


def ways_in(scene):
    return ("peers", "join") if scene.has("join") else ("peers",)


def bus_of(scene, name, names, way="peers", **options):
    addresses = {each: f"{each}:7400" for each in names}
    options |= {"peers": addresses} if way == "peers" else {"join": [*addresses.values()]}
    bus = scene.groups[name] = causalcast.Bus(name, listen=f"{name}:7400", stack=scene.stack, **options)
    return bus


async def start(scene, running, names=None, way="peers", **options):
    buses = [bus_of(scene, name, names or running, way, **options) for name in running]
    return await asyncio.gather(*(bus.__aenter__() for bus in buses))


async def end_all(scene):
    await asyncio.gather(*(bus.close(0) for bus in scene.groups.values()))
    scene.groups.clear()
    scene.network.divide({})
    await asyncio.sleep(20)


async def kill(scene, *names):
    """Let the machines vanish without a word."""
    scene.network.divide({name: side for side, name in enumerate(names, 1)})
    await asyncio.gather(*(scene.groups.pop(name).close(0) for name in names))


def now():
    return asyncio.get_running_loop().time()


def warnings(scene):
    return [each.getMessage() for each in scene.log.records if each.levelno >= logging.WARNING]
