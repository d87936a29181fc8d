"""A price service with a cache that is never stale, and a monitor of all changes. Usage: prices.py [STACK]

The three buses run in one process here. STACK is TCB, pc, cptcast or locamu, on which all topics share one order.
"""

import asyncio
import sys

import causalcast

DATABASE = {b"tea": b"12"}


async def answer(items: causalcast.Service[causalcast.Request | causalcast.Message], cache: dict[bytes, bytes]) -> None:
    async for item in items:
        if isinstance(item, causalcast.Message):
            cache.pop(item.payload, None)
        elif item.payload in DATABASE:
            price = cache.setdefault(item.payload, DATABASE[item.payload])
            await item.reply(price)
        else:
            await item.fail("there is no such product")


async def shop(office: causalcast.Bus, front: causalcast.Bus) -> None:
    async with front.subscribe(causalcast.Prefix("changed.")) as changes:
        print("tea costs", int(await front.request("price", b"tea")))

        DATABASE[b"tea"] = b"14"
        await office.publish("changed.price", b"tea")
        change = await anext(changes)
        print(change.sender, "has published", change.topic)
        print("tea costs", int(await front.request("price", b"tea")))

    try:
        await front.request("price", b"coffee")
    except causalcast.ServiceError as error:
        print("coffee:", error.reason)


async def main(stack: str = "TCB") -> None:
    peers = {"front": "127.0.0.1:7441", "office": "127.0.0.1:7442", "prices": "127.0.0.1:7443"}
    front, office, prices = (causalcast.Bus(name, listen=peers[name], peers=peers, stack=stack) for name in peers)
    cache: dict[bytes, bytes] = {}
    async with front, office, prices, prices.serve("price", on_gap=lambda _: cache.clear()) as requests:
        answering = asyncio.create_task(answer(await requests.add(causalcast.Prefix("changed.")), cache))
        await shop(office, front)
        requests.stop()
        await answering


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
