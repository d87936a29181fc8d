"""Members of overlays: how they are started and killed, and what they are told."""

import asyncio
from contextlib import asynccontextmanager

import causalcast
from causalcast import Group
from causalcast.runtime.hosts.overlay.host import OverlayHost
from harness.ports import free_ports
from tests.runtime.crowd import Listener
from tests.runtime.internals import abort_connections, host_of, stop_dialling, stop_listening


async def kill(group: Group) -> None:
    """As `kill -9` looks to the others: the sockets are gone, and nobody says a word."""
    host = host_of(group)
    assert isinstance(host, OverlayHost)
    host.retire()
    stop_dialling(host.mesh)
    stop_listening(host.mesh)
    abort_connections(host.mesh)


@asynccontextmanager
async def starter(stack):
    apps = []

    async def start(name, join=(), listen="127.0.0.1:0", **options):
        apps.append(
            Listener(await causalcast.open(name, listen=listen, join=join, stack=stack, **options).__aenter__())
        )
        return apps[-1]

    yield start
    await asyncio.gather(*(app.group.close(0.2) for app in apps))
    await asyncio.gather(*(app.finished() for app in apps))


async def told(app, field, name):
    await app.until(lambda _: any(name in getattr(news, field) for news in app.news))


def addresses(count):
    return [f"127.0.0.1:{port}" for port in free_ports(count)]
