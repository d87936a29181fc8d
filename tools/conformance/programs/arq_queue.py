import asyncio
import sys

import arq
from arq.connections import RedisSettings

from conformance.programs import roles


async def work(_context, number):
    roles.work(number)


async def add(numbers):
    await asyncio.gather(*(pool.enqueue_job("work", each) for each in numbers))


role, port = sys.argv[1:]
settings = RedisSettings("127.0.0.1", int(port))
with asyncio.Runner() as runner:
    pool = runner.run(arq.create_pool(settings))
    if role == "worker":
        arq.Worker([work], redis_pool=pool).run()
    else:
        roles.produce(lambda numbers: runner.run(add(numbers)))
