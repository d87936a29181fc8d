"""What the tests of workers share."""

import asyncio

STACKS = ("tcb-dynamic", "pc", "cptcast")


async def assert_all_hear_each_other(buses):
    for reader in buses:
        async with reader.subscribe("check") as messages:
            for sender in buses:
                await sender.publish("check", sender.name.encode())
            heard = [(await asyncio.wait_for(anext(messages), 30)).payload.decode() for _ in buses]
            assert sorted(heard) == sorted(each.name for each in buses)
        await asyncio.sleep(1)
