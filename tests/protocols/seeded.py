"""Schedules of small groups that are drawn from a seed."""

import random

from causalcast.protocols import stack
from causalcast.simulation.world.world import Take, World

NAMES = ("ann", "bob", "cat", "dan", "eve", "fay")


def seeded(
    stack_name: str, seed: int, *, members: int, broadcasts: int, late: float, duplicates: bool = False
) -> World:
    """A long schedule from a seed; applications take events with probability `1 - late` when they could."""
    draw = random.Random(seed)
    names = NAMES[:members]
    world = World(stack(stack_name), names)
    while broadcasts or not world.quiescent:
        steps = world.enabled(fifo=draw.random() < 0.5)
        if draw.random() < late:
            steps = [step for step in steps if not isinstance(step, Take)] or steps
        if broadcasts and (not steps or draw.random() < 0.15):
            broadcasts -= 1
            world.broadcast(draw.choice(names), f"{broadcasts}".encode())
            continue
        step = draw.choice(steps)
        result = world.do(step)
        if duplicates and hasattr(step, "sender") and draw.random() < 0.1:
            world.in_flight[step.sender, step.receiver].append(result)  # type: ignore[arg-type]
    return world
