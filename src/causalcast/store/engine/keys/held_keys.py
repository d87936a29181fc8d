"""The rule that says when an expired key may be removed. It has no clock, and no access to the keys.

A removal that is concurrent with a renewal of the key's TTL needs a repair, which cannot tell a concurrent `DEL` or the
increments of a second renewal. So a site *holds* an expired key, hidden, until no renewal can be under way. That is so
once every other site that keeps the key has sent a batch which

1. follows a batch that this site has sent since it began to hold the key, and
2. was made after the key's deadline, by its author's clock.

By 1, the author knew the deadline, and by 2, it has found the key expired ever since. Its earlier renewals were
delivered before that batch. A clock that goes back can still renew a removed key. The repair then keeps the sites
equal, as it does for a key that was given up for lack of memory.
"""

from collections import OrderedDict
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from causalcast.store.data.operations import Name

MAX_HELD_BYTES: Final = 16 * 2**20
"""The estimated memory of the keys that a site holds for longer than `MIN_HOLD_MS`."""
MIN_HOLD_MS: Final = 2000
"""For so long a key is held whatever its memory, since the other sites usually answer within that time."""


class HeldKey(NamedTuple):
    """An expired key as it was when this site began to hold it."""

    name: Name
    deadline: int
    last_write: bytes
    """Any later write needs new evidence, even one that leaves the same deadline."""
    size: int
    counter: int
    """The number of this site's first batch since then."""
    since_ms: int


class HeldKeys:
    """The expired keys that this site is to remove, oldest first.

    Keys with different holders wait apart, so that an absent site delays only the keys that it keeps.
    """

    def __init__(self) -> None:
        self.bytes = 0
        self._queues: dict[tuple[str, ...] | None, OrderedDict[Name, HeldKey]] = {}
        """By the holders of the keys, or `None` for all sites. No queue is empty."""

    def __bool__(self) -> bool:
        return bool(self._queues)

    def get(self, name: Name) -> HeldKey | None:
        """Return the entry of a key, if it is held."""
        return next((queue[name] for queue in self._queues.values() if name in queue), None)

    def hold(self, key: HeldKey, holders: tuple[str, ...] | None) -> None:
        """Begin to hold a key, in place of an earlier entry for its name."""
        self.drop(key.name)
        self._queues.setdefault(holders, OrderedDict())[key.name] = key
        self.bytes += key.size

    def drop(self, name: Name) -> None:
        """Forget a key, if it is held."""
        for holders, queue in self._queues.items():
            if (key := queue.pop(name, None)) is not None:
                self.bytes -= key.size
                if not queue:
                    del self._queues[holders]
                return

    def drop_unexpired(self, now_ms: int) -> None:
        """Forget the oldest keys while they have not expired, as after a clock went back. They would block the rest."""
        for queue in [*self._queues.values()]:
            while queue and (key := next(iter(queue.values()))).deadline >= now_ms:
                self.drop(key.name)

    def next_confirmed(self, others: Collection[str], heard: Mapping[str, tuple[int, int]]) -> HeldKey | None:
        """Return a key that no site can renew any more, unless it was written since it is held.

        `heard` has for each site how many of this site's batches its last batch follows, and the time of that batch.
        """
        for holders, queue in self._queues.items():
            key = next(iter(queue.values()))
            answers = (heard.get(site, (0, 0)) for site in others if holders is None or site in holders)
            if all(counter >= key.counter and wall_ms > key.deadline for counter, wall_ms in answers):
                return key
        return None

    def next_to_force_out(self, now_ms: int, *, is_short_of_memory: bool) -> HeldKey | None:
        """Return a key that is to be removed without evidence, to free its memory."""
        if not self._queues or not (is_short_of_memory or self.bytes > MAX_HELD_BYTES):
            return None
        oldest = min((next(iter(queue.values())) for queue in self._queues.values()), key=lambda key: key.since_ms)
        return None if 0 <= now_ms - oldest.since_ms <= MIN_HOLD_MS else oldest

    def can_be_confirmed(self, absent: Collection[str]) -> bool:
        """Return whether some key waits for none of the `absent` sites."""
        return any(not absent or (holders is not None and set(holders).isdisjoint(absent)) for holders in self._queues)
