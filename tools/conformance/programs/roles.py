"""What the Python programs of the queues share."""

import os
import sys
import time

JOB_S = 0.3
"""Otherwise the worker that is nearest to the home would get all jobs."""
ABANDONED_MS = 5000
"""A job of a consumer group that is pending for so long is claimed."""


def work(number):
    time.sleep(JOB_S)
    os.write(1, b"%d\n" % number)


def produce(add):
    for line in sys.stdin:
        first, count = map(int, line.split())
        began = time.monotonic()
        try:
            add(range(first, first + count))
        except Exception as error:
            print("failed", repr(error))
        else:
            print(time.monotonic() - began)
