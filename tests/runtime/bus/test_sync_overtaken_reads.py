"""A blocking read does not wait while a message is ready that was handed over for another thread's read."""

import itertools
from concurrent.futures import ThreadPoolExecutor

from causalcast import Bus, SyncBus
from causalcast.runtime.bus import sync_reader
from harness.ports import free_address
from tests.runtime.bus.interleaving import at_line
from tests.runtime.internals import sleeping_threads
from tests.waiting import PATIENCE_S


def test_a_read_that_is_overtaken_on_its_way_to_sleep_gets_the_rest_of_the_batch():
    def overtake():
        was_registered = sleeping_threads(messages) > 0
        for payload in (b"1", b"2"):
            bus.publish("t", payload)
        bus.status()  # this returns after both messages have reached the subscription
        return pool.submit(messages.receive).result(PATIENCE_S).payload, was_registered

    def read(number):
        with at_line(number, sync_reader, "_sleep", overtake) as done:
            return messages.receive().payload, *done[0]

    # The bus closes before the pool, and so ends a read that still waits.
    with ThreadPoolExecutor(2) as pool, SyncBus(Bus("a", listen=free_address())) as bus, bus.subscribe("t") as messages:
        for number in itertools.count():
            second, first, was_registered = pool.submit(read, number).result(PATIENCE_S)
            assert (first, second) == (b"1", b"2"), number
            if was_registered:  # from this line on, the bus's thread wakes the read
                break
    assert number > 0
