"""Every type against its specification: after each step of random schedules, and in all orders of a few operations."""

import itertools
import random

import pytest

from tests.datatypes.network import Member, Network
from tests.datatypes.schedules import (
    SCHEDULES,
    WRITES,
    attempt,
    schedule,
)
from tests.datatypes.specification import value_of
from tests.effort import examples

OPERATIONS = examples(gate=3, full=4)


@pytest.fixture(autouse=True)
def small_bounds(limits) -> None:
    """Small values cross pages, split nodes and rows, and are settled in several steps, too."""
    limits(SETTLED_AT_ONCE=2, MAX_ROW_BYTES=64, CHECKPOINT_DISTANCES=(8, 2, 1), FANOUT=4, NEARBY=2, PAGE=8)


@pytest.mark.sampled(6)
@pytest.mark.soak
@pytest.mark.timeout(0 if SCHEDULES > 1000 else 300)
@pytest.mark.parametrize("kind", WRITES)
def test_the_value_is_the_specified_one_after_every_step(kind: str) -> None:
    settled_under_way = 0
    for seed in range(SCHEDULES):
        network = Network(3 + seed % 3)
        for member in schedule(network, kind, random.Random(seed)):
            assert member.value == network.expected(member.delivered), f"seed {seed}"
        settled_under_way += any(member.document.timeline.horizon >= 0 for member in network.members)
        network.rest()
        for member in network.members:
            assert member.value == network.expected(-1), f"seed {seed}"
            assert len(member) == len(member.value)
            assert all(row == "head" or row.lstrip("&0123456789").startswith("=") for row in member.rows)
    assert settled_under_way > SCHEDULES / 2


@pytest.mark.sampled(6)
@pytest.mark.parametrize("kind", WRITES)
def test_a_clone_is_the_specified_value_of_the_operations_that_it_keeps(kind: str) -> None:
    for seed in range(15):
        network, draw = Network(3, history=1000), random.Random(seed)
        cuts = [(member.delivered, member.document.timeline.token("")) for member in schedule(network, kind, draw)]
        network.rest()
        member = network.members[-1]
        cuts = [cut for cut in cuts if member.document.timeline.covers(cut[1])]
        for without in ("", "a", "bc"):
            (kept, at), (trusted, since) = draw.choice(cuts), draw.choice([(0, None), draw.choice(cuts)])
            operations = [
                one._replace(left_out=one.origin in without and not one.message & trusted)
                for one in network.operations(kept)
            ]
            assert member.document.storage.clone(at, set(without), since).read() == value_of(operations), seed


def histories(length: int) -> list[tuple[tuple[int, int], ...]]:
    """All ways for three members to issue operations, in arbitration order: each one's author, and its past as bits."""
    found: list[tuple[tuple[int, int], ...]] = [()]
    for count in range(length):
        found = [
            (*history, (author, past))
            for history in found
            for author in range(min(3, len({by for by, _ in history}) + 1))
            for past in range(1 << count)
            if all(not before & ~past if past >> at & 1 else by != author for at, (by, before) in enumerate(history))
        ]
    return found


@pytest.mark.sampled(1)
@pytest.mark.soak
@pytest.mark.timeout(0 if OPERATIONS > 3 else 300)
@pytest.mark.parametrize("kind", WRITES)
def test_every_order_of_a_few_operations(kind: str) -> None:
    for history, writes in itertools.product(
        histories(OPERATIONS), itertools.product(WRITES[kind][:3], repeat=OPERATIONS)
    ):
        network, bits = Network(3), []
        for number, ((author, past), write) in enumerate(zip(history, writes, strict=True)):
            member = network.members[author]
            for sent in member.missing():
                if past >> bits.index(sent.bit) & 1:
                    member.deliver(sent)
            before = member.delivered
            attempt(write, member, number)
            bits.append(member.delivered ^ before)
            member.check()
        for order in itertools.permutations(network.log):
            if not any(early.past & late.bit for early, late in itertools.combinations(order, 2)):
                observer = Member(network, "j")
                for sent in order:
                    observer.deliver(sent)
                    observer.check()
                assert observer.document.root.settle(1)  # what has lost against a rival is kept for one more epoch
                observer.check()


def test_bursts_of_single_keys_land_at_the_cursor_and_merge_as_specified() -> None:
    """Typing takes the short cuts past the B-tree, which edits at random places rarely do."""
    for seed in range(SCHEDULES // 10):
        network, draw = Network(), random.Random(seed)
        for _ in range(25):
            member = draw.choice(network.members)
            text = member.text("x")
            plain, cursor = list(text), draw.choice([len(text), draw.randint(0, len(text))])
            for _ in range(draw.randrange(25)):
                dice = draw.random()
                if dice < 0.3 and cursor:
                    cursor -= 1
                    del text[cursor], plain[cursor]
                elif dice < 0.4 and plain:
                    index = draw.randrange(len(plain))
                    assert text[index] == plain[index], f"seed {seed}"
                elif dice < 0.45:
                    member.stabilize()
                    member.document.maintain()
                else:
                    plain.insert(cursor, key := chr(0x100 + network.sent))
                    text.insert(cursor, key)
                    cursor += 1
                assert (len(text), list(text)) == (len(plain), plain), f"seed {seed}"
            draw.choice([network.exchange, network.exchange, member.catch_up, member.restart])()
            draw.choice([member.check, member.document.storage.checkpoint])()
        network.rest()
        for member in network.members:
            member.check()
