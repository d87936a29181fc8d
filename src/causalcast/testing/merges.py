"""`check_merge` tests an application's `merge` against its `apply`, which an overlay cannot do while it runs."""

import random
from collections.abc import Callable, Iterable
from typing import Final

from causalcast.model import Message, Roster, Tag
from causalcast.runtime import State
from causalcast.runtime.hosts.overlay.rows import MergedState
from causalcast.runtime.hosts.state import StateTable

WRITERS: Final = ("a+00000001", "b+00000002", "c+00000003")
STEPS: Final = 12
"""Writes and merges in one run. A mistake shows in a short run, which is also easier to read."""


def check_merge(
    apply: Callable[[State, Message], object],
    merge: Callable[[str, bytes, bytes], bytes],
    write: Callable[[State, str, random.Random], bytes],
    *,
    runs: int = 200,
    seed: int = 0,
) -> None:
    """Raise `AssertionError` unless merging two states gives what applying the messages of both would give.

    Three members write and merge at random. After each merge, the result is compared with two states that have applied
    the same messages, each in another causal order. The error names the row that differs, and the steps that led to it.

    Args:
        apply: Applies a message to the given state, as the application's `apply` does to `group.state`.
        merge: The application's `merge`.
        write: Returns a payload that the member with this state and identity might send. It draws from the given
            generator, and should often choose the same few keys.
        runs: How many random runs are tried.
        seed: The same seed gives the same runs.
    """
    if runs < 1:
        raise ValueError(f"runs is 1 or more, not {runs}: without a run nothing is checked")
    for run in range(runs):
        chance = random.Random(f"{seed} {run}")
        states = {name: _applied(apply, ()) for name in WRITERS}
        histories: dict[str, list[Message]] = {name: [] for name in WRITERS}
        steps = []
        for _ in range(STEPS):
            name, other = chance.sample(WRITERS, 2)
            state = states[name]
            mine = histories[name]
            if chance.random() < 0.6:
                counter = 1 + sum(each.tag.origin == name for each in mine)
                mine.append(Message(write(state, name, chance), Tag(name, counter, (), (), Roster(()))))
                steps.append(f"{name} sends {mine[-1].payload!r}")
                apply(state, mine[-1])
                continue
            steps.append(f"{name} merges the state of {other}")
            for key, theirs in states[other].items():
                # As on an overlay, `merge` sees only rows that both have, and that differ.
                state[key] = theirs if state.get(key, theirs) == theirs else merge(key, state[key], theirs)
            histories[name] = _union(mine, histories[other])
            for order in (histories[name], _union(histories[other], mine)):
                _compare(dict(state), dict(_applied(apply, order)), steps)


def _union(first: list[Message], second: list[Message]) -> list[Message]:
    """Return the messages of both histories, each once. The order is causal, since each history's is."""
    return list({(each.tag.origin, each.tag.counter): each for each in (*first, *second)}.values())


def _applied(apply: Callable[[State, Message], object], messages: Iterable[Message]) -> State:
    state = MergedState(StateTable())
    for message in messages:
        apply(state, message)
    return state


def _compare(merged: dict[str, bytes], applied: dict[str, bytes], steps: list[str]) -> None:
    for key in sorted(merged.keys() | applied.keys()):
        if merged.get(key) != applied.get(key):
            raise AssertionError(
                f"the row {key!r} is {merged.get(key)!r} after merge, but {applied.get(key)!r} after apply of the same "
                "messages; members would diverge permanently. The steps:\n  " + "\n  ".join(steps)
            )
