"""Written bytes may wait for seconds in the kernel, whose send buffer grows to 4 MiB on a congested line."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from causalcast.runtime.platforms import unacknowledged_bytes

if TYPE_CHECKING:
    import asyncio


def is_all_acknowledged(transport: asyncio.BaseTransport) -> bool:
    """Return whether the other machine is known to have acknowledged all that the kernel has taken from `transport`.

    Only Linux tells, and only until the socket is closed. It does so after a reset too.
    """
    if (simulated := transport.get_extra_info("kernel_queue_bytes")) is not None:
        return not simulated
    connected = transport.get_extra_info("socket")
    try:
        return sys.platform == "linux" and connected is not None and not unacknowledged_bytes(connected.fileno())
    except (OSError, ValueError):
        return False


def kernel_queue_bytes(transport: asyncio.BaseTransport) -> int:
    """Return the bytes that the kernel has taken from `transport`, and the other machine has not acknowledged.

    The result is 0 where the kernel does not tell, as outside Linux, and once the socket is closed.
    """
    if (simulated := transport.get_extra_info("kernel_queue_bytes")) is not None:
        return int(simulated)
    connected = transport.get_extra_info("socket")
    if connected is None:
        return 0
    try:
        return unacknowledged_bytes(connected.fileno())
    except (OSError, ValueError):
        return 0
