"""Celery and RQ with workers in Tokyo, whose links stall and fill up. No acknowledged job may be lost.

The queues' home is Paris, London and Tokyo, and the producers are in Paris. Processes and TCP are real, see
`harness.wide_area`, so this needs root. It exits with 1 if a job is lost.
"""

import contextlib
import itertools
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from causalcast.support.waiting import block_until
from conformance.programs import Program
from harness.far_servers import PATIENCE_S, far_servers
from harness.processes import RunError
from harness.wide_area import isolate

WORKERS = {"celery": 4, "rq": 6}
"""A worker of RQ makes two dozen round trips for each job."""
MBIT = 10
PORT = 6379
MAX_WAITING = 2
"""Producers rest while so many jobs wait for each worker. Idle workers poll, which is when a reply can be lost."""
PAUSE_S = 0.7
STALLS_S = (2, 5, 8)
BULK_MEGABYTES = 20


class Queue:
    """One library's producer and workers."""

    def __init__(self, producer, workers):
        self.acknowledged = set()
        self.ran = []
        self._producer = producer
        self._workers = workers

    def missing(self):
        """Return the acknowledged jobs that have not run. Raises if a worker has ended."""
        for worker in self._workers:
            self.ran += worker.jobs_run()
        return self.acknowledged.difference(self.ran)

    def produce(self, stop):
        numbers = itertools.count()
        while not stop.wait(PAUSE_S):
            if len(self.missing()) < MAX_WAITING * len(self._workers):
                number = next(numbers)
                if not self._producer.ask(number, 1).startswith("failed"):
                    self.acknowledged.add(number)


def disturb(servers):
    """Stall Tokyo's links, and then fill them in each direction."""
    for seconds in STALLS_S:
        for is_down, lasts_s in ((True, seconds), (False, 10)):
            for other in ("paris", "london"):
                servers.network.set_down("tokyo", other, down=is_down)
            time.sleep(lasts_s)
    noise = random.Random(1).randbytes
    for writer, reader in (("paris", "tokyo"), ("tokyo", "paris")):
        client = servers.client(writer)
        for number in range(10 * BULK_MEGABYTES):
            client.set(f"cache:{number}", noise(100_000))
        client.set("mark", writer)
        servers.await_mark(reader, writer)


def main():
    """Run the queues through the disturbances, and print what became of their jobs."""
    try:
        isolate()
    except RunError as error:
        sys.exit(f"not run: {error}")
    options = tuple(f"--home-for={each}=paris,london,tokyo" for each in WORKERS)
    with far_servers(options, "london", "tokyo", mbit=MBIT) as servers, contextlib.ExitStack() as stack:

        def start(library, role, site):
            return stack.enter_context(Program(servers.folder, library, role, PORT, prefix=servers.network.enter(site)))

        queues = {}
        for library, count in WORKERS.items():
            workers = [start(library, "worker", "tokyo") for _ in range(count)]
            queues[library] = Queue(start(library, "producer", "paris"), workers)
        stop = threading.Event()
        pool = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        producing = [pool.submit(queue.produce, stop) for queue in queues.values()]
        block_until(lambda: all(queue.ran for queue in queues.values()), deadline=time.monotonic() + PATIENCE_S)
        disturb(servers)
        stop.set()
        for each in producing:
            each.result()
        block_until(lambda: not any(map(Queue.missing, queues.values())), deadline=time.monotonic() + PATIENCE_S)
        for library, queue in queues.items():
            again = len(queue.ran) - len(set(queue.ran))
            print(f"{library}: {len(queue.acknowledged)} acknowledged, {len(queue.missing())} lost, {again} run again")
        sys.exit(any(queue.missing() or not queue.ran for queue in queues.values()))


if __name__ == "__main__":
    main()
