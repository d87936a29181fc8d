"""What the tests of buses publish, and how they read it."""

import asyncio

from causalcast import GapError

ROOM = "ada@example.com/100%"
GAP = "gap"


async def rest(messages, seconds=10):
    """The numbers and gaps that come until nothing has come for `seconds`."""
    found = []
    while True:
        try:
            found.append(int((await asyncio.wait_for(anext(messages), seconds)).payload))
        except GapError:
            found.append(GAP)
        except TimeoutError, StopAsyncIteration:
            return found


async def publish(bus, numbers, topic=ROOM):
    for number in numbers:
        await bus.publish(topic, b"%d" % number)
