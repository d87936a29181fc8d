"""The responders that the tests of services run."""

import asyncio

import causalcast

PRICE = "price@shop/100%"


async def respond(scene, bus, read=None, *, delay_s=0.0, topic=PRICE):
    """Serve `topic` in a task that answers with the bus's name, and return the service. `read` gets the payloads."""
    service = await bus.serve(topic).__aenter__()

    async def answer():
        async for request in service:
            if read is not None:
                read.append(request.payload)
            await asyncio.sleep(delay_s)
            await request.reply(bus.name.encode())

    return service, scene.spawn(answer())


async def outcome(bus, payload=b"", timeout=2, topic=PRICE):
    """Return the reply to a request, or the class of its error."""
    try:
        return await bus.request(topic, payload, timeout=timeout)
    except (causalcast.CausalcastError, TimeoutError) as error:
        return type(error)
