"""This module measures how far this machine's monotonic clock is from a reference, by Cristian's algorithm.

The reference reads its clock some time between a question and its answer. So if the round trip takes 200 µs, its middle
is within 100 µs of that moment, however the two ways differ. The shortest of many round trips gives the least error.
Two such readings, before and after a run, also correct a constant drift.
"""

import contextlib
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from causalcast.lab.errors import MeasurementError

ROUND_TRIPS: Final = 100
ANSWER_S: Final = 0.2
"""After so long, a question or its answer is taken for lost."""
_TIMES: Final = struct.Struct(">qq")
"""The time of the question and that of the reference. A question is as long as its answer."""


class ClockReading(NamedTuple):
    """At `at_ns` of this clock the reference was `ahead_ns` ahead, give or take `error_ns`."""

    at_ns: int
    ahead_ns: int
    error_ns: int


class Correction(NamedTuple):
    """Turns the times of one machine into those of the reference."""

    before: ClockReading
    after: ClockReading

    @property
    def error_ns(self) -> int:
        """The most by which a corrected time between the two readings is wrong, if the drift is constant."""
        return max(self.before.error_ns, self.after.error_ns)

    def corrected(self, time_ns: int) -> int:
        """Return the time of the reference."""
        drift = self.after.ahead_ns - self.before.ahead_ns
        since = time_ns - self.before.at_ns
        return time_ns + self.before.ahead_ns + drift * since // max(self.after.at_ns - self.before.at_ns, 1)


@contextlib.contextmanager
def answering(host: str, clock: Callable[[], int] = time.monotonic_ns) -> Iterator[int]:
    """Be the reference within the block, on a UDP port of `host`, which it yields."""
    over = threading.Event()

    def answer() -> None:
        while not over.is_set():
            with contextlib.suppress(OSError, struct.error):
                question, asker = server.recvfrom(_TIMES.size)
                server.sendto(_TIMES.pack(_TIMES.unpack(question)[0], clock()), asker)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((host, 0))
        server.settimeout(ANSWER_S)
        thread = threading.Thread(target=answer, daemon=True)
        thread.start()
        try:
            yield server.getsockname()[1]
        finally:
            over.set()
            thread.join()


def read(host: str, port: int) -> ClockReading:
    """Compare this machine's clock with the reference. Raises `MeasurementError` if that never answers."""
    readings = []
    with socket.socket(type=socket.SOCK_DGRAM) as asking:
        asking.connect((host, port))
        asking.settimeout(ANSWER_S)
        for _ in range(ROUND_TRIPS):
            with contextlib.suppress(OSError, struct.error):
                asking.send(_TIMES.pack(time.monotonic_ns(), 0))
                asked_ns, theirs_ns = _TIMES.unpack(asking.recv(_TIMES.size))
                half_ns = (time.monotonic_ns() - asked_ns + 1) // 2
                readings.append(ClockReading(asked_ns + half_ns, theirs_ns - asked_ns - half_ns, half_ns))
    if not readings:
        raise MeasurementError(f"the clock at {host}:{port} does not answer: allow UDP between the executors")
    return min(readings, key=lambda reading: reading.error_ns)
