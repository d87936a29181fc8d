"""Tasks for a Celery worker whose default log is audited. `BROKER` is its URL, and `FOLDER` holds marks."""

import os
import time
from pathlib import Path

from celery import Celery

app = Celery("shop", broker=os.environ["BROKER"])
app.conf.broker_transport_options = {"visibility_timeout": int(os.environ.get("VISIBILITY_TIMEOUT", "3600"))}
app.conf.worker_prefetch_multiplier = 1


@app.task(name="shop.charge", bind=True, default_retry_delay=0)
def charge(task, how):
    if how == "flaky" and not task.request.retries:
        raise task.retry()
    if how == "broken":
        raise ValueError("no such card")
    if how == "endless":
        Path(os.environ["FOLDER"], "begun").touch()
        time.sleep(3600)


@app.task(name="shop.export", acks_late=True)
def export():
    """Outlast the visibility timeout: end only when another worker has begun the task too."""
    folder = Path(os.environ["FOLDER"])
    (folder / f"export-{os.getpid()}").touch()
    while len(list(folder.glob("export-*"))) < 2:
        time.sleep(0.05)
    time.sleep(0.5)
