"""The logs that the explorer reaches in a case."""

from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.schedule import Schedule, replay
from causalcast.simulation.world.world import World


def logs_of(world: World) -> tuple[object, ...]:
    """What every application saw, to the last tag."""
    return tuple(
        (name, tuple((e.kind, e.tag and (e.message, e.tag.context, e.tag.counts), e[2:]) for e in entries))
        for name, entries in world.logs.items()
    )


def explored(case: Case, *, reduce: bool, merge: bool) -> tuple[int, set[object]]:
    ends: set[object] = set()
    outcome = explore(
        case,
        reduce=reduce,
        merge=merge,
        on_end=lambda steps: ends.add(
            logs_of(replay(Schedule("", case.members, steps, joiners=case.joiners), case.stack).world)
        ),
    )
    assert outcome.found is None
    assert outcome.exhausted
    return outcome.schedules, ends
