"""A short form of a write means exactly what its long form means, also where one key has several types at once."""

import pytest

from tests.effort import examples
from tests.store.data.schedules import draw, worlds

SUMS = ["incr k;incr k", "hincrby k a N", "zincrby k N a"]
"""Writes whose running sums a concurrent write of another type hides."""
FORMS = {
    "push": ("rpush k F F F;lpush k F F", {"MAX_POSITIONED_ELEMENTS": 1}),
    "trim": ("rpush k F F F F;ltrim k 2 -1;zadd k 1 a 2 b 3 c;zremrangebyrank k 0 1", {"MAX_NAMED_ELEMENTS": 0}),
    "many fields": ("sadd k a b c;hset k a N b N;zadd k N a N b", {"MAX_ADDED_SINGLY": 0}),
    "removal in steps": ("sadd k a b c;hset k a N b N;del k;set k N", {"MAX_REMOVED_AT_ONCE": 1}),
}
SEEDS = examples(gate=40, full=2000)


def outcome(rng, world, writes):
    """Two sites write one key, each with types of its own, and nothing settles meanwhile."""
    sums = rng.choice(SUMS).split(";")
    replies = []
    for _ in range(30):
        node = rng.choice(world.nodes[:2])
        world.now += 1
        if rng.random() < 0.6:
            replies.append(str(node(draw(rng, writes if node is world.nodes[0] else sums))))
            node.flush()
        else:
            for _ in range(rng.randrange(4)):
                if ready := node.deliverable():
                    node.deliver(*ready[0])
    world.exchange()
    assert all(node.content() == world.nodes[0].content() for node in world.nodes)
    return replies, world.nodes[0].content()


@pytest.mark.sampled(2)
@pytest.mark.usefixtures("two_databases")
@pytest.mark.parametrize("form", FORMS)
def test_both_sides_of_a_threshold_give_the_same_replies_and_data(form, limits):
    writes, lowered = FORMS[form]
    plain = [outcome(rng, world, writes.split(";")) for _, rng, world in worlds(SEEDS)]
    limits(**lowered)
    for seed, rng, world in worlds(SEEDS):
        assert outcome(rng, world, writes.split(";")) == plain[seed], seed
