"""The rule for connections whose kernel retransmits, and so sends no probes. The kernel's reports are made up."""

import asyncio
import math
import socket
import struct
import sys

import pytest

import causalcast
from causalcast.runtime.transport.keep_alive import KeepAlive
from causalcast.runtime.transport.shared_timers import SharedTimers
from tests.clock import run


class Path:
    """A connection to another machine, and its socket. That machine last answered when this was made."""

    def __init__(self, retransmissions=0, probes=0, in_flight=0, unsent=0):
        self.counts = retransmissions, probes, in_flight, unsent
        self.made_at = asyncio.get_running_loop().time()
        self.dropped_after = None
        self.looks = 0

    def setsockopt(self, *_):
        pass

    def getpeername(self):
        return "192.0.2.1", 7400

    def getsockopt(self, level, option, size):
        assert (level, option) == (socket.IPPROTO_TCP, socket.TCP_INFO)
        self.looks += 1
        info = bytearray(size)
        info[2], info[3], in_flight, unsent = self.counts
        for offset, value in ((24, in_flight), (56, int(1000 * self.age())), (144, unsent)):
            struct.pack_into("I", info, offset, value)
        return info

    def age(self):
        return asyncio.get_running_loop().time() - self.made_at

    def report_next_write(self):
        pass

    def drop(self, _):
        self.dropped_after = round(self.age())
        self.keeper.end(self)


async def watched(peer_period_s=0, **counts):
    path = Path(**counts)
    path.keeper = KeepAlive(SharedTimers())
    path.keeper.begin(path, path, peer_period_s)
    await asyncio.sleep(400)
    return path


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports its retransmissions")
def test_unanswered_bytes_end_a_connection_and_a_reader_that_has_stopped_does_not():
    assert run(watched(retransmissions=4, in_flight=1)).dropped_after == 12
    assert run(watched(probes=3, unsent=20)).dropped_after == 12
    assert run(watched(300, retransmissions=4, in_flight=1)).dropped_after == 308
    assert run(watched(probes=1, unsent=10**6)).dropped_after is None
    idle = run(watched())
    assert (idle.dropped_after, idle.looks) == (None, 1)


@pytest.mark.parametrize("seconds", [0, 3, 7201, math.inf, math.nan])
def test_a_period_out_of_range_is_refused(seconds):
    with pytest.raises(ValueError, match="keep_alive is a number of seconds from 4 to 7200"):
        causalcast.open("a", listen="127.0.0.1:0", keep_alive=seconds)
