"""A `put` that raises has queued nothing, so a sender that tries again sends no duplicate."""

import itertools
from contextlib import suppress

from causalcast import NoRoomError
from causalcast.runtime.bus import outbox as module
from causalcast.runtime.bus.outbox import Outbox
from causalcast.testing import Cluster
from tests.runtime.bus.interleaving import SlowBus, at_line


async def outbox_of(bus):
    return Outbox(bus)


def test_a_message_that_meets_a_full_backlog_at_any_line_is_either_refused_or_sent():
    outcomes = set()
    for number in itertools.count():
        with Cluster(1) as cluster:
            bus = SlowBus(refuses=True)
            outbox = cluster.run(outbox_of(bus))
            accepted = [b"1"]
            outbox.put("t", b"1")
            # The event loop runs only during `advance`, so the bus refuses the first message exactly at this line.
            with at_line(number, module, "put", lambda: cluster.advance(1)) as done, suppress(NoRoomError):
                outbox.put("t", b"2")
                accepted.append(b"2")
            bus.has_room = True
            cluster.advance(5)
            assert outbox.stop("the test is over") == 0
            assert bus.sent == accepted, number
        if not done:
            break
        outcomes.add(len(accepted))
    assert outcomes == {1, 2}
