"""Three services on a NATS server, each with a log of its own: `python services.py URL LOG_DIR [BUG]`.

`shop` publishes 50 orders, `pay` publishes a payment for each, and `mail` handles both. The bugs are `overtake`,
`late` and `drop`.
"""

import asyncio
import collections
import json
import sys
import uuid
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path

from nats.aio.client import Client
from nats.aio.msg import Msg

ORDERS = 50


class Service:
    """A connection and a log."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name, self.nats = name, Client()
        self.drains: list[Callable[[], Awaitable[None]]] = []
        self.file = (folder / f"{name}.log").open("w", buffering=1)

    def log(self, event: str, **fields: object) -> None:
        line = {"service": {"name": self.name}, "event": event, **fields, "timestamp": datetime.now(UTC).isoformat()}
        print(json.dumps(line), file=self.file)

    async def connect(self, url: str) -> None:
        async def warn(error: Exception) -> None:
            self.log("error", kind=type(error).__name__)

        await self.nats.connect(url, error_cb=warn, max_reconnect_attempts=3)
        self.log("connected")

    async def subscribe(self, subject: str, handler: Callable[[Msg], Awaitable[None]], room: int = 1000) -> None:
        subscription = await self.nats.subscribe(subject, cb=handler, pending_msgs_limit=room)
        self.drains.append(subscription.drain)
        await self.settle()
        self.log("subscribed", subject=subject)

    async def publish(self, subject: str, order: int) -> None:
        message = {"id": str(uuid.uuid4()), "order": order}
        self.log("published", msg={"id": message["id"], "subject": subject})
        await self.nats.publish(subject, json.dumps(message).encode())

    def handle(self, message: Msg) -> int:
        """Log a message, and return its order."""
        self.log("handled", msg={"id": json.loads(message.data)["id"], "subject": message.subject})
        return order_of(message)

    async def settle(self) -> None:
        """Wait until the server has all that was sent. The ping of one flush may overtake what the client holds."""
        for _ in range(2):
            await self.nats.flush()

    async def stop(self) -> None:
        for drain in self.drains:
            await drain()
        await self.settle()
        await self.nats.close()
        self.log("stopped")
        self.file.close()


def order_of(message: Msg) -> int:
    return int(json.loads(message.data)["order"])


async def run(url: str, folder: Path, bug: str = "") -> None:
    folder.mkdir(parents=True, exist_ok=True)
    shop, pay, mail = services = [Service(name, folder) for name in ("shop", "pay", "mail")]
    for service in services:
        await service.connect(url)
    busy, all_sent = asyncio.Event(), asyncio.Event()
    confirmed, receipted = (collections.defaultdict[int, asyncio.Event](asyncio.Event) for _ in range(2))

    async def charge(message: Msg) -> None:
        if bug == "drop":  # slow, with room for five: the client drops the rest
            busy.set()
            await all_sent.wait()
        await pay.publish("order.paid", pay.handle(message))

    async def confirm(message: Msg) -> None:
        if bug == "overtake":  # slower than the payment
            await receipted[order_of(message)].wait()
        confirmed[mail.handle(message)].set()

    async def receipt(message: Msg) -> None:
        if bug != "overtake":  # two subscriptions keep no order between them
            await confirmed[order_of(message)].wait()
        receipted[mail.handle(message)].set()

    async def start_mail() -> None:
        await mail.subscribe("order.created", confirm)
        await mail.subscribe("*.paid", receipt)

    await pay.subscribe("order.created", charge, room=5 if bug == "drop" else 1000)
    if bug != "late":
        await start_mail()
    for order in range(ORDERS):
        await shop.publish("order.created", order)
        if bug == "drop":
            await busy.wait()
    await shop.stop()
    await pay.settle()
    all_sent.set()
    await pay.stop()
    if bug == "late":  # nothing waited for it to be ready
        await start_mail()
    await mail.stop()


if __name__ == "__main__":
    asyncio.run(run(sys.argv[1], Path(sys.argv[2]), *sys.argv[3:]))
