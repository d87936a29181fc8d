"""This module judges histories of a lock, a queue or a counter by what their clients saw.

The search is that of Wing and Gong (1993), with a memory of the configurations that were tried. It looks for an order
of the calls that keeps real time and gives every reply. A call without a reply may have run once, or never. The
element of such a pop may also have gone back to the head of its queue.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

RELEASE: Final = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
MAX_CONFIGURATIONS: Final = 200_000
DRIFT: Final = 0.01
"""The share of a lock's time that its holder must allow for clocks."""


@dataclass(eq=False)
class Call:
    """One of `acquire`, `release`, `push`, `pop`, `incr` and `get` on a key. Times are in seconds, by one clock."""

    kind: str
    key: str
    value: int
    """A token or an element, which no other `acquire` or `push` has."""
    began: float
    ttl_ms: int = 0
    """For `acquire`; 0 is for ever."""
    after: Call | None = None
    """The call on the same key before it in its pipeline."""
    ended: float = math.inf
    reply: int | None = None
    """For `acquire`, 1 or 0."""

    def command(self) -> list[str]:
        """Return the command for a Redis."""
        value = str(self.value)
        return {
            "acquire": ["set", self.key, value, "nx", *(["px", str(self.ttl_ms)] if self.ttl_ms else [])],
            "release": ["eval", RELEASE, "1", self.key, value],
            "push": ["rpush", self.key, value],
            "pop": ["lpop", self.key],
            "incr": ["incr", self.key],
            "get": ["get", self.key],
        }[self.kind]

    def end(self, now: float, reply: Any) -> None:
        """Note the reply of a Redis."""
        self.ended = now
        self.reply = int(reply is not None) if self.kind == "acquire" else None if reply is None else int(reply)


def _outcomes(call: Call, state: Any) -> Iterator[tuple[int | None, Any]]:
    """Yield each reply that a call may get in a state, with the next state. `None` is the first."""
    if call.kind == "incr":
        yield (count := (state or 0) + 1), count
    elif call.kind == "get":
        yield state, state
    elif call.kind in {"push", "pop", "return"}:
        yield from _queue_outcomes(call, *(state or ((), frozenset())))
    else:
        # A lock may end once its time has passed since it was asked for.
        for held in (state, None) if state and call.ended >= state[1] < math.inf else (state,):
            if call.kind == "release":
                yield (1, None) if held and held[0] == call.value else (0, held)
            else:
                ends = call.began + call.ttl_ms * (1 - DRIFT) / 1000 if call.ttl_ms else math.inf
                yield (0, held) if held else (1, (call.value, ends))


def _queue_outcomes(call: Call, queue: tuple[int, ...], unclaimed: frozenset[int]) -> Iterator[tuple[int | None, Any]]:
    """Do what `_outcomes` does. `unclaimed` has the elements that were popped for calls without a reply."""
    if call.kind == "push":
        yield len(queue) + 1, ((*queue, call.value), unclaimed)
    elif call.kind == "return":
        for element in unclaimed:
            yield None, ((element, *queue), unclaimed - {element})
    elif queue:
        yield queue[0], (queue[1:], unclaimed if call.ended < math.inf else unclaimed | {queue[0]})
    else:
        yield None, (queue, unclaimed) if unclaimed else None


def is_linearizable(calls: Sequence[Call]) -> bool | None:
    """Judge the calls on one key; `None` if the search gives up."""
    answered = sorted((each for each in calls if each.ended < math.inf), key=lambda each: each.began)
    unknown = [each for each in calls if each.ended == math.inf]
    unknown += [Call("return", each.key, 0, each.began) for each in unknown if each.kind == "pop"]
    # All answered calls before `first` are placed, and so are those in the set.
    stack: list[tuple[int, frozenset[Call], Any]] = [(0, frozenset(), None)]
    tried = set(stack)
    places = {call: place for place, call in enumerate(answered)}
    while stack:
        first, placed, state = stack.pop()
        if first == len(answered):
            return True
        if len(tried) > MAX_CONFIGURATIONS:
            return None
        due = math.inf
        ready = []
        for place in range(first, len(answered)):
            if (call := answered[place]).began > due:
                break
            if call not in placed:
                due = min(due, call.ended)
                if call.after is None or call.after in placed or places.get(call.after, -1) < first:
                    ready.append(call)
        ready += [each for each in unknown if each not in placed]
        for call in sorted((each for each in ready if each.began <= due), key=lambda each: -each.ended):
            for reply, after in _outcomes(call, state):
                if reply == call.reply if call.ended < math.inf else after != state:
                    head = first
                    rest = {*placed, call}
                    while head < len(answered) and answered[head] in rest:
                        rest.remove(answered[head])
                        head += 1
                    if (node := (head, frozenset(rest), after)) not in tried:
                        tried.add(node)
                        stack.append(node)
    return False


def judge(calls: Sequence[Call]) -> dict[str, bool | None]:
    """Return the verdict on each key."""
    by_key: dict[str, list[Call]] = {}
    for call in calls:
        by_key.setdefault(call.key, []).append(call)
    return {key: _is_plausible(each) and is_linearizable(each) for key, each in by_key.items()}


def _is_plausible(calls: Sequence[Call]) -> bool:
    """Whether no number was given twice and no element popped twice, which the search may take long to exclude."""
    replies = [call.reply for call in calls if call.kind in {"incr", "pop"} and call.reply is not None]
    return len(set(replies)) == len(replies)
