"""A body that comes in several reads is copied once, and tiny reads cost little memory."""

import random
import tracemalloc

import pytest

from causalcast.runtime.transport.partial_body import PartialBody


def peak_bytes(work):
    tracemalloc.start()
    try:
        return work(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def collect(size, reads):
    """Return the body that follows a header of 3 bytes, and the bytes behind it."""
    partial = PartialBody(next(reads), 3, size)
    for data in reads:
        if (body := partial.complete(data)) is not None:
            return body, data[partial.missing :]
    return None


@pytest.mark.parametrize("behind", [b"", b"next"])
def test_a_body_is_whole_wherever_two_reads_end(behind):
    line = b"HDR" + b"payload" + behind
    for first in range(3, 10):
        for second in range(first, 10):
            assert collect(7, iter([line[:first], line[first:second], line[second:]])) == (b"payload", behind)


def test_a_large_body_is_copied_once():
    line = random.randbytes(3 + 2**20)
    reads = [line[start : start + 2**16] for start in range(0, len(line), 2**16)]
    (body, _), peak = peak_bytes(lambda: collect(2**20, iter(reads)))
    assert body == line[3:]
    assert peak < 1.1 * len(body)


def test_tiny_reads_take_little_more_memory_than_their_bytes():
    line = random.randbytes(3 + 120_000)
    (body, _), peak = peak_bytes(lambda: collect(120_000, (line[at : at + 3] for at in range(0, len(line), 3))))
    assert body == line[3:]
    assert peak < 4 * len(body)
