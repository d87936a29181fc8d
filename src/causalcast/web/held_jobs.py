"""`HeldJobs` has the messages of named channels (jobs) that wait in this process for a receiver."""

from collections import Counter, deque
from collections.abc import Callable
from typing import Final

import msgspec

HELD_JOBS: Final = 16_384
HELD_BYTES: Final = 64 * 2**20
"""Beyond either bound, the channel with the most jobs loses its newest one."""

EXPIRED: Final = "has lost %d messages: no receiver has appeared within `expiry`; check that a worker runs for it"
OVERFLOWED: Final = "has lost %d messages: too many are waiting for a receiver; check that a worker runs for it"
ABANDONED: Final = "has lost %d messages: this process stops, and has found no other process that could hold them"
RETURNED: Final = "returns %d messages to senders, because the last worker stops; they are lost if those have ended"
"""The reasons for which jobs are dropped. Each continues a warning that begins with the channel's name."""


class HeldJob(msgspec.Struct, frozen=True):
    """A job of which this process has the only copy that may still run."""

    content: msgspec.Raw
    origin: int
    """The process whose `send` has made it."""
    expires_at: float


class HeldJobs:
    """A bounded queue for each channel. It is not thread-safe."""

    def __init__(self) -> None:
        self.losses: Counter[tuple[str, str]] = Counter()
        """By channel and reason, how many jobs were dropped. The owner logs and clears this."""
        self._queues: dict[str, deque[HeldJob]] = {}
        self._count = 0
        self._bytes = 0

    def __len__(self) -> int:
        return self._count

    def __contains__(self, channel: str) -> bool:
        return channel in self._queues

    @property
    def channels(self) -> list[str]:
        """The channels that have jobs."""
        return [*self._queues]

    def add(self, channel: str, job: HeldJob) -> None:
        """Hold `job` behind the others of its channel."""
        self._queues.setdefault(channel, deque()).append(job)
        self._count += 1
        self._bytes += len(job.content)
        while self._count > HELD_JOBS or self._bytes > HELD_BYTES:
            longest = max(self._queues, key=lambda each: len(self._queues[each]))
            self._count -= 1
            self._bytes -= len(self._queues[longest].pop().content)
            self.losses[longest, OVERFLOWED] += 1
            if not self._queues[longest]:
                del self._queues[longest]

    def take(self, channel: str, now: float) -> list[HeldJob]:
        """Remove the jobs of `channel`, and return those that have not expired."""
        jobs = self._remove(channel)
        alive = [job for job in jobs if now <= job.expires_at]
        if len(alive) < len(jobs):
            self.losses[channel, EXPIRED] += len(jobs) - len(alive)
        return alive

    def expire(self, now: float) -> None:
        """Drop the jobs that have expired."""
        for channel in self.channels:
            for job in self.take(channel, now):
                self.add(channel, job)

    def discard(self, is_unwanted: Callable[[HeldJob], bool]) -> None:
        """Drop jobs that the application has deleted, which is no loss."""
        for channel in self.channels:
            for job in self._remove(channel):
                if not is_unwanted(job):
                    self.add(channel, job)

    def abandon(self) -> None:
        """Drop all jobs, because this process stops."""
        for channel in self.channels:
            self.losses[channel, ABANDONED] += len(self._remove(channel))

    def _remove(self, channel: str) -> deque[HeldJob]:
        jobs = self._queues.pop(channel, deque())
        self._count -= len(jobs)
        self._bytes -= sum(len(job.content) for job in jobs)
        return jobs
