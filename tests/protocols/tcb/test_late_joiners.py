"""Members join through lagging contacts while earlier leavers are being forgotten."""

import pytest

from tests.effort import examples
from tests.protocols.tcb.worlds import Drawn, judged

LATENESS = {"leave": 0, "broadcast": 1, "join": 2}
RARE_SEEDS = (105, 216)
"""These reach the rules by which a joiner takes over a stable forgetting, and acknowledges as it enters."""


@pytest.mark.parametrize("seed", [*RARE_SEEDS, *range(examples(gate=8, full=100))])
def test_joins_that_mostly_follow_leaves_keep_all_promises(seed):
    drawn = Drawn(seed, leaves=2)
    drawn.with_lagging_contacts()
    # The last action of the list comes first.
    drawn.todo.sort(key=lambda action: 2.2 * drawn.draw.random() - LATENESS[action])
    judged(drawn.all())
