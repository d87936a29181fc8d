"""A publisher and a consumer group on a Redis stream, with a fault of your choice.

    python billing.py redis://127.0.0.1:6379 LOGS [trim | claim | crash | crash-and-claim]

Each pod is a process with a random name, and writes its own log into the folder LOGS.
"""

import json
import multiprocessing
import os
import secrets
import signal
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import redis

MESSAGES = 60
UNLUCKY = "order-30"
GROUP = "billing"
CLAIM_AFTER_MS = 50


class Pod:
    def __init__(self, service: str, url: str, stream: str, logs: Path) -> None:
        self.name = f"{service}-{secrets.token_hex(3)}"
        self.redis: Any = redis.Redis.from_url(url, decode_responses=True, protocol=2)
        self.stream = stream
        self.path = logs / f"{self.name}.log"

    def log(self, event: str, message: str, **more: str) -> None:
        line = {"timestamp": datetime.now(UTC).isoformat(), "pod": self.name, "event": event, "message_id": message}
        with self.path.open("a") as file:
            print(json.dumps(line | more), file=file)

    def publish(self, numbers: range, most: int | None) -> None:
        for number in numbers:
            self.log("message published", f"order-{number}", stream=self.stream)
            self.redis.xadd(self.stream, {"id": f"order-{number}"}, maxlen=most, approximate=False)

    def consume(self, fault: str) -> None:
        while found := self.redis.xreadgroup(GROUP, self.name, {self.stream: ">"}, count=1):
            self.handle(found[0][1][0], fault)

    def claim(self) -> None:
        """Take over the messages that another pod has held for too long."""
        while self.pending():
            for entry in self.redis.xautoclaim(self.stream, GROUP, self.name, CLAIM_AFTER_MS)[1]:
                self.handle(entry, "")
            time.sleep(0.01)

    def handle(self, entry: tuple[str, dict[str, str]], fault: str) -> None:
        position, fields = entry
        self.log("handling message", fields["id"], stream=self.stream, group=GROUP)
        if fields["id"] == UNLUCKY and fault.startswith("crash"):
            os.kill(os.getpid(), signal.SIGKILL)
        if fields["id"] == UNLUCKY and fault == "claim":
            while self.pending():  # a handler that is slower than the group's patience
                time.sleep(0.01)
            time.sleep(0.01)
        self.log("message done", fields["id"])
        self.redis.xack(self.stream, GROUP, position)

    def pending(self) -> int:
        return int(self.redis.xpending(self.stream, GROUP)["pending"])


def run(url: str, logs: Path, fault: str) -> None:
    logs.mkdir(parents=True, exist_ok=True)
    stream = f"orders-{secrets.token_hex(3)}"
    api = Pod("api", url, stream, logs)
    api.redis.xgroup_create(stream, GROUP, mkstream=True)
    # With a limit of length, Redis drops the oldest entries, whether the group has read them or not.
    api.publish(range(MESSAGES), most=45 if fault == "trim" else None)
    fork = multiprocessing.get_context("fork")
    pods = [fork.Process(target=Pod(GROUP, url, stream, logs).consume, args=(fault,)) for _ in range(3)]
    for pod in pods:
        pod.start()
    if fault.endswith("claim"):
        while sum(pod.is_alive() for pod in pods) > (fault == "claim"):
            time.sleep(0.01)
        Pod(GROUP, url, stream, logs).claim()
    for pod in pods:
        pod.join()
    api.redis.delete(stream)


if __name__ == "__main__":
    run(sys.argv[1], Path(sys.argv[2]), "".join(sys.argv[3:]))
