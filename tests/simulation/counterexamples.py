"""The explorer's counter-example against a protocol from outside."""

from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.schedule import Schedule, load, replay
from causalcast.simulation.shrink import shrink

NAMES = ("a", "b", "c")


def counter_example(case: Case) -> Schedule:
    """The smallest one, after a way through its file; it breaks what it says."""
    found = explore(case).found
    assert found is not None
    broken = found.violation.property
    small = load(shrink(Schedule("own", case.names, found.schedule), broken, stack=case.stack).dump())
    played = replay(small, case.stack)
    assert played.judge({broken})
    assert not played.skipped
    return small
