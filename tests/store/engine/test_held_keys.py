"""All schedules of small cases: no renewal is concurrent with the removal of a key that `HeldKeys` has confirmed.

Site 0 removes the key. A batch is its author's vector, its time, and the deadline that it states, if any. The latest of
the statements that no other has seen counts, as in the store. Each clock ticks on its own.
"""

from typing import NamedTuple

import pytest

from causalcast.store.engine.keys.held_keys import MAX_HELD_BYTES, MIN_HOLD_MS, HeldKey, HeldKeys

SOON, FAR = 0, 9


class Batch(NamedTuple):
    origin: int
    vector: tuple[int, ...]
    wall_ms: int
    deadline: int | None


class State(NamedTuple):
    logs: tuple[tuple[Batch, ...], ...]
    vectors: tuple[tuple[int, ...], ...]
    clocks: tuple[int, ...]
    held: HeldKey | None = None
    is_removed: bool = False
    """Site 0 then does nothing more, so each renewal that it lacks is concurrent with the removal."""


def replaced(items, index, item):
    return (*items[:index], item, *items[index + 1 :])


def statements(state, site):
    logs = zip(state.logs, state.vectors[site], strict=True)
    return [batch for log, count in logs for batch in log[:count] if batch.deadline is not None]


def deadline_at(state, site, first):
    known = statements(state, site)
    last = (a for a in known if not any(b is not a and b.vector[a.origin] >= a.vector[a.origin] for b in known))
    return max((each.deadline for each in last), default=first)


def after_a_batch(state, site, deadline):
    vector = replaced(state.vectors[site], site, len(state.logs[site]) + 1)
    log = (*state.logs[site], Batch(site, vector, state.clocks[site], deadline))
    return state._replace(logs=replaced(state.logs, site, log), vectors=replaced(state.vectors, site, vector))


def steps_of_the_remover(state, first, forge):
    deadline = deadline_at(state, 0, first)
    if deadline >= state.clocks[0]:
        return
    version = deadline, bytes([len(statements(state, 0))])
    if state.held is None or state.held[1:3] != version:
        yield state._replace(held=HeldKey("0k", *version, 1, len(state.logs[0]) + 1, 0))
        return
    keys = HeldKeys()
    keys.hold(state.held, None)
    others = range(1, len(state.logs))
    last = [state.logs[site][state.vectors[0][site] - 1] for site in others if state.vectors[0][site]]
    if keys.next_confirmed(others, {each.origin: forge(each.vector[0], each.wall_ms) for each in last}):
        yield state._replace(is_removed=True)


def successors(state, first, batches, forge):
    for site in range(state.is_removed, len(state.logs)):
        if not state.clocks[site]:
            yield state._replace(clocks=replaced(state.clocks, site, 1))
        if len(state.logs[site]) < batches[site]:
            is_live = deadline_at(state, site, first) >= state.clocks[site]
            yield from (after_a_batch(state, site, each) for each in (None, *[SOON, FAR] * is_live))
        own = state.vectors[site]
        for origin, log in enumerate(state.logs):
            after = replaced(own, origin, own[origin] + 1)
            if own[origin] < len(log) and all(map(int.__le__, log[own[origin]].vector, after)):
                yield state._replace(vectors=replaced(state.vectors, site, after))
    if not state.is_removed:
        yield from steps_of_the_remover(state, first, forge)


def explore(first, batches, forge=lambda *evidence: evidence):
    """Return whether some schedule removes the key, and whether one does so beside a renewal."""
    size = len(batches)
    pending = [State(((),) * size, ((0,) * size,) * size, (0,) * size)]
    seen = set(pending)
    removes = False
    while pending:
        state = pending.pop()
        if state.is_removed:
            removes = True
            missed = (batch for log, count in zip(state.logs, state.vectors[0], strict=True) for batch in log[count:])
            if any(batch.deadline is not None for batch in missed):
                return True, True
        new = set(successors(state, first, batches, forge)) - seen
        seen |= new
        pending += new
    return removes, False


@pytest.mark.parametrize(
    ("first", "batches"),
    [
        (SOON, (2, 2)),
        (FAR, (2, 2)),
        *(
            pytest.param(*each, marks=pytest.mark.thorough)
            for each in [(SOON, (2, 3)), (FAR, (2, 3)), (SOON, (1, 1, 1))]
        ),
    ],
)
def test_no_renewal_is_concurrent_with_a_confirmed_removal(first, batches):
    assert explore(first, batches) == (True, False)


@pytest.mark.parametrize(
    "forge",
    [lambda _, wall_ms: (99, wall_ms), lambda counter, _: (counter, 99)],
    ids=["the site may not know the deadline", "its clock may be behind"],
)
def test_the_model_finds_the_fault_of_a_rule_that_lacks_one_condition(forge):
    assert explore(FAR, (2, 2), forge) == (True, True)


def test_an_absent_site_delays_only_the_keys_that_it_holds():
    keys = HeldKeys()
    keys.hold(HeldKey("0all", 5, b"", 1, 1, 0), None)
    assert not keys.can_be_confirmed({"tokyo"})
    keys.hold(placed := HeldKey("0placed", 5, b"", 1, 1, 0), ("paris", "london"))
    assert keys.can_be_confirmed({"tokyo"})
    assert keys.next_confirmed(["london", "tokyo"], {"london": (1, 6)}) == placed
    keys.drop(placed.name)
    assert keys.next_confirmed(["london", "tokyo"], {"london": (1, 6)}) is None


def test_the_oldest_keys_are_given_up_beyond_the_bound_but_not_while_an_answer_may_come():
    keys = HeldKeys()
    for number in range(3):
        keys.hold(HeldKey(f"0{number}", 5, b"", MAX_HELD_BYTES // 2, 1, number), None)
    assert keys.next_to_force_out(MIN_HOLD_MS, is_short_of_memory=True) is None
    assert keys.next_to_force_out(2 * MIN_HOLD_MS, is_short_of_memory=False).name == "00"
    keys.drop("00")
    assert keys.next_to_force_out(2 * MIN_HOLD_MS, is_short_of_memory=False) is None
    assert keys.next_to_force_out(2 * MIN_HOLD_MS, is_short_of_memory=True).name == "01"
