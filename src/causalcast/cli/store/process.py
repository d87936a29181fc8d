"""This module runs a site as a process of its own: the log, signals, limits, the event loop and the metrics port.

All that concerns the whole process is here, so that `causalcast.testing` can run several sites in one.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import gc
import logging
import os
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import typer

from causalcast.cli.common.errors import CommandError
from causalcast.cli.common.event_loop import new_event_loop
from causalcast.daemon import health
from causalcast.daemon.signals import install_signals
from causalcast.runtime.transport.address import Address
from causalcast.store.config import Config
from causalcast.support.extras import require

if TYPE_CHECKING:
    from causalcast.store.server.server import SiteServer

logger = logging.getLogger("causalcast")

GC_THRESHOLD: Final = 10_000
"""Requests make many short-lived lists and no cycles; at Python's 700 the collector would run at every read."""


@dataclass(frozen=True)
class SiteLaunch:
    """A site whose options have been checked, and which has not started yet."""

    new_server: Callable[[], SiteServer]
    """Makes the site's server. Call it in the event loop that runs the site."""
    config: Config
    bind: str
    port: int | None
    """`None` if clients connect only by the Unix socket."""
    client_tls: ssl.SSLContext | None
    listen: str
    metrics: str


def log_to_stderr(context: typer.Context) -> None:
    """Print the site's log, one line for each record, until the command ends."""
    logging.basicConfig(level=logging.INFO, format="causalcast: %(message)s")
    logger.addFilter(_lacks_traceback)
    context.call_on_close(partial(logger.removeFilter, _lacks_traceback))


def run(launch: SiteLaunch) -> None:
    """Serve until a signal or a command ends the site. Raises `CommandError`, and what `SiteServer.serve` does."""
    from causalcast.store.server.server import fit_open_files  # noqa: PLC0415 - needs the extra

    fit_open_files(launch.config)
    gc.set_threshold(GC_THRESHOLD)
    gc.freeze()  # the modules live for ever, and a pass over them takes tens of milliseconds
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        try:
            runner.run(_serve(launch))
        except OSError as error:
            if error.errno not in {errno.EADDRINUSE, errno.EADDRNOTAVAIL}:
                raise
            raise CommandError(
                f"cannot listen for sites on {launch.listen}: {os.strerror(error.errno)}; change --listen", 2
            ) from None


async def _serve(launch: SiteLaunch) -> None:
    from causalcast.store.server.server import return_free_memory  # noqa: PLC0415 - needs the extra

    server = launch.new_server()
    install_signals(server.stopping.set)
    async with health.notifying(server), contextlib.AsyncExitStack() as exits:
        if launch.metrics:
            await exits.enter_async_context(_metrics_port(server, launch.metrics))
        trimming = asyncio.create_task(return_free_memory())
        exits.callback(trimming.cancel)
        await server.serve(launch.bind, launch.port, launch.client_tls)


def _metrics_port(server: SiteServer, address: str) -> contextlib.AbstractAsyncContextManager[None]:
    require("--metrics", "metrics", "prometheus_client")
    from causalcast.store.server.monitoring.metrics import StoreCollector  # noqa: PLC0415 - needs the extra
    from causalcast.store.server.monitoring.page import render  # noqa: PLC0415

    return health.serving(
        server,
        Address.parse(address),
        metrics=True,
        collectors=[StoreCollector(server)],
        loading=lambda: server.site.loading,
        page=partial(render, server),
    )


def _lacks_traceback(record: logging.LogRecord) -> bool:
    """An error with a traceback ends the site, and is then printed as one line."""
    return not record.exc_info
