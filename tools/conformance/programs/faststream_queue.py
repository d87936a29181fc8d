import asyncio
import sys

from faststream.redis import RedisBroker, StreamSub

from conformance.programs import roles

role, port = sys.argv[1:]
broker = RedisBroker(f"redis://127.0.0.1:{port}", logger=None)


async def work(number: int):
    await asyncio.to_thread(roles.work, number)


async def add(numbers):
    for each in numbers:
        await broker.publish(each, stream="faststream")


with asyncio.Runner() as runner:
    if role == "worker":
        # A subscriber with min_idle_time only claims.
        for idle in (None, roles.ABANDONED_MS):
            stream = StreamSub("faststream", group="faststream", consumer=port, max_records=5, min_idle_time=idle)
            broker.subscriber(stream=stream)(work)
        runner.run(broker.start())
        runner.run(asyncio.Event().wait())
    else:
        runner.run(broker.connect())
        roles.produce(lambda numbers: runner.run(add(numbers)))
