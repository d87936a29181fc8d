"""The same jobs for Celery, RQ and Dramatiq. `BROKER` is the URL of a Redis, and `FOLDER` holds marks."""

import os
import time
from pathlib import Path

import dramatiq
from celery import Celery
from dramatiq.brokers.redis import RedisBroker

BROKER = os.environ["BROKER"]
app = Celery("shop", broker=BROKER)
dramatiq.set_broker(RedisBroker(url=BROKER))


def work(how, _padding=""):
    mark = Path(os.environ["FOLDER"], how)
    is_first = not mark.exists()
    mark.touch()
    if how == "prints":
        print([{"id": 1}])
        print('{"torn": ')
        print({"lang": "py", "task": "shop.bill", "id": "printed"})
        print("mail: sent the invoice (printed)")
        print("Step: done", flush=True)
    if how in ("broken", "waiting") or (how == "flaky" and is_first):
        raise ValueError("no such card")
    if how == "endless":
        time.sleep(3600)


@app.task(name="shop.work", bind=True)
def celery_work(task, how, padding=""):
    try:
        work(how, padding)
    except ValueError as error:
        if how == "broken":
            raise
        raise task.retry(countdown=1 if how == "flaky" else None) from error


dramatiq_work = dramatiq.actor(work, actor_name="work")
