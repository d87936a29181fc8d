"""Written bytes may wait for seconds in the kernel, whose send buffer grows to 4 MiB on a congested network link.

Congestion control needs to know how many bytes wait there. The count says nothing of delivery, since the acknowledging
kernel may be that of a proxy.
"""

import asyncio

from causalcast.runtime.platforms import unacknowledged_bytes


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
    except OSError, ValueError:
        return 0
