import asyncio
import sys

from taskiq.api import run_receiver_task
from taskiq_redis import RedisStreamBroker

from conformance.programs import roles

role, port = sys.argv[1:]
broker = RedisStreamBroker(f"redis://127.0.0.1:{port}", idle_timeout=roles.ABANDONED_MS, xread_count=5)


@broker.task(task_name="work")
async def work(number):
    await asyncio.to_thread(roles.work, number)


async def add(numbers):
    for each in numbers:
        await work.kiq(each)


with asyncio.Runner() as runner:
    runner.run(broker.startup())
    if role == "worker":
        runner.run(run_receiver_task(broker, max_async_tasks=2))
    else:
        roles.produce(lambda numbers: runner.run(add(numbers)))
