"""The chat of `examples/chat`, with the commands of its Compose file. Network namespaces stand for the containers."""

import asyncio
import itertools
import os
import shutil
import signal
import sys
from pathlib import Path

import pytest
import yaml

from chaos.networks.machines import PROGRAMS, Network
from conformance.web_servers import PATIENCE_S
from harness.processes import ROOT

EXAMPLE = ROOT / "examples/chat"
VISITOR = Path(__file__).with_name("programs") / "chat_visitor.py"
DEPLOYS = 3

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0 or not all(map(shutil.which, PROGRAMS)), reason=f"needs root and {PROGRAMS}"),
]


class Container:
    """A service's process, with its own network, host name and folder for the bus."""

    async def start(self, network: Network, service: str, name: str) -> Container:
        self.name = name
        self.machine = await network.machine()
        network.publish(f"{name}.app.svc.test", self.machine)
        command = yaml.safe_load((EXAMPLE / "compose.yaml").read_text(encoding="utf-8"))["services"][service]["command"]
        variables = [f"PYTHONPATH={EXAMPLE}", f"CHAT_FOLDER={name}", "CHAT_SECRET_FILE=secret", "CHAT_QUEUE=queue"]
        named = ["unshare", "--uts", "sh", "-c", f'hostname {name} && exec "$@"', "sh"]
        self.process = self.machine.child(name, [*named, "env", *variables, sys.executable, "-B", "-m", *command])
        await self.process.start()
        return self

    async def visit(self) -> None:
        self.visitor = self.machine.child(f"visitor-of-{self.name}", [sys.executable, str(VISITOR)])
        await self.visitor.start()
        assert await self.hears(1) == ["connected"]

    async def hears(self, count: int) -> list[str]:
        async with asyncio.timeout(PATIENCE_S):
            return [(await self.visitor.read_line()).decode().strip() for _ in range(count)]

    async def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        await self.process.wait(PATIENCE_S)
        await self.machine.lose_power()


async def talk(webs: list[Container]) -> None:
    """Let each visitor speak, and shout through the task. All must hear every line once."""
    due = []
    for web in webs:
        web.visitor.tell(f"{web.name} speaks")
        web.visitor.tell(f"!{web.name} shouts")
        due += [f"{web.name} speaks", f"{web.name} shouts".upper()]
    for web in webs:
        assert sorted(await web.hears(len(due))) == sorted(due)


async def chat_through_deploys(folder: Path) -> None:
    numbers = itertools.count()
    running: dict[str, list[Container]] = {"web": [], "worker": []}

    def publish() -> None:
        for service, containers in running.items():
            network.publish(f"{service}.app.svc.test", *(each.machine for each in containers))

    async def start(service: str) -> Container:
        running[service].append(await Container().start(network, service, f"{service}-{next(numbers)}"))
        publish()
        return running[service][-1]

    async def stop_oldest(service: str) -> None:
        await running[service].pop(0).stop()
        publish()

    async with Network(folder) as network:
        try:
            await start("worker")
            first, second = await start("web"), await start("web")
            await first.visit()
            await talk([first])  # the other web container has had no visitor yet
            await second.visit()
            await talk(running["web"])
            for _ in range(DEPLOYS):
                await stop_oldest("worker")
                await start("worker")
                for _ in range(2):
                    new = await start("web")
                    await new.visit()
                    await stop_oldest("web")
                    await talk(running["web"])
        finally:
            while running["worker"]:  # a kill would leave the children of Celery behind
                await stop_oldest("worker")


def test_two_web_containers_and_a_worker_lose_no_line_in_three_rolling_deploys(tmp_path):
    (tmp_path / "queue").mkdir()
    asyncio.run(chat_through_deploys(tmp_path))
    logs = "".join(path.read_text(encoding="utf-8") for path in tmp_path.glob("w*-*.log"))
    assert "Application startup complete" in logs
    assert [text for text in ("Traceback", "missed messages", "sends to nobody") if text in logs] == []
