"""This module says what signals do to a site or a node.

SIGINT and SIGTERM end it in order. SIGHUP never ends one that has no terminal: supervisors and the hooks that renew
certificates send it to ask for a reload, and systemd would take such an end for a clean one, and not restart.
"""

import asyncio
import logging
import os
import signal
from collections.abc import Callable
from typing import Final

logger = logging.getLogger("causalcast")

_STANDARD_STREAMS: Final = (0, 1, 2)


def install_signals(stop: Callable[[], object], reload: Callable[[], object] | None = None) -> None:
    """Have the running event loop call `stop` at SIGINT and SIGTERM, and `reload` at SIGHUP, until it closes.

    Without `reload`, a process in a terminal ends at SIGHUP as other programs do, unless `nohup` has started it.
    """
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop)
    if reload is not None or not _has_terminal():
        loop.add_signal_handler(signal.SIGHUP, reload or _say_that_nothing_is_reloaded)


def ignore_early_hangups() -> None:
    """Let a process without a terminal outlive SIGHUP during long work that comes before `install_signals`."""
    if not _has_terminal():
        signal.signal(signal.SIGHUP, lambda *_: None)  # child processes would inherit SIG_IGN


def _has_terminal() -> bool:
    return any(map(os.isatty, _STANDARD_STREAMS))


def _say_that_nothing_is_reloaded() -> None:
    logger.warning(
        "SIGHUP changes nothing: changed passwords, secrets and certificates are read without it, and options only "
        "at a start"
    )
