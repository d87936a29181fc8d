"""The runs that the gate plays: seeds and kept plans of random faults, and the days of fleets."""

from chaos.fleets.days import DAYS
from chaos.fleets.run import LARGE_SIZES
from chaos.groups.plan import KEPT_PLANS
from tests.effort import examples

SEEDS = sorted(
    {
        *range(examples(gate=15, full=200)),
        *range(15, 20),
        32,
        *range(50, 55),
        *range(60, 65),
        85,
        88,
        89,
        143,
        175,
        233,
        279,
        710,
        1849,
        73088,
        73108,
        73158,
    }
)
"""The further seeds have the saved state and the kinds of fault that the first ones lack."""
PLANS = sorted(KEPT_PLANS.glob("*.json"))
CASES = [(stack, name) for stack in LARGE_SIZES for name, day in DAYS.items() if stack.partition("(")[0] in day.systems]
