"""Every type against its specification: after each step of random schedules, and in all orders of a few operations.

`DATATYPE_SCHEDULES=10000 DATATYPE_OPERATIONS=4` is the long form.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import random
from typing import TYPE_CHECKING, Any

import pytest

from causalcast.datatypes.errors import InvalidValueError, WrongTypeError
from tests.datatypes.network import Member, Network
from tests.datatypes.specification import value_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SCHEDULES = int(os.environ.get("DATATYPE_SCHEDULES", "60"))
OPERATIONS = int(os.environ.get("DATATYPE_OPERATIONS", "3"))
STEPS = 60


def remove(values: Any, _n: int) -> None:
    values.discard("x")


def cut(items: Any, n: int) -> None:
    start = n % (len(items) + 1)
    del items[start : start + 1 + n % 3]


def move(values: Any, n: int) -> None:
    items = values.sequence("x")
    if len(items) < 2:
        items.extend([n, -n - 1])
    else:
        items.move(n // 10 % len(items), -1 - n % 10 % (len(items) - 1))


def within_an_item(values: Any, n: int) -> None:
    items = values.sequence("x")
    if not items:
        items.append_map({"y": n})
    elif isinstance(items[index := n % len(items)], str):
        items.text(index).clear() if n % 7 == 0 else items.text(index).insert(n % 3, str(n))
    elif n % 11 == 10:
        items.map(index).clear()
    else:
        NESTED[n % len(NESTED)](items.map(index), n)


# Each write takes a map and a number. The exploration takes the first three of a type, with numbers below 10.
WRITES: dict[str, list[Callable[[Any, int], object]]] = {
    "enable-wins flag": [lambda m, n: m.flag("x").enable(), lambda m, n: m.flag("x").disable(), remove],
    "disable-wins flag": [
        lambda m, n: m.flag("x", disable_wins=True).enable(),
        lambda m, n: m.flag("x", disable_wins=True).disable(),
        remove,
    ],
    "counter": [lambda m, n: m.counter("x").increment((-2) ** (n % 20)), remove],
    "register": [lambda m, n: m.register("x").set(n), remove],
    "multi-value register": [lambda m, n: m.multi_value_register("x").set(n), remove],
    "grow-only set": [lambda m, n: m.grow_only_set("x").add(n % 2), remove],
    "add-wins set": [lambda m, n: m.set("x").add(n // 40), lambda m, n: m.set("x").discard(n // 40), remove],
    "remove-wins set": [
        lambda m, n: m.set("x", remove_wins=True).add(n // 40),
        lambda m, n: m.set("x", remove_wins=True).discard(n // 40),
        remove,
    ],
    "cell": [
        lambda m, n: m.cell("x").set(n if n % 2 else str(n)),
        lambda m, n: m.cell("x").append(str(n)) if isinstance(m.get("x"), str) else m.cell("x").increment(n + 1),
        remove,
        lambda m, n: m.cell("x").set_range(n % 4, str(n)),
        lambda m, n: m.cell("x").increment(n / 4),
    ],
    "sorted set": [
        lambda m, n: m.sorted_set("x").add(str(n // 40), n),
        lambda m, n: m.sorted_set("x").increment(str(n // 40), n if n % 3 else n / 4),
        lambda m, n: m.sorted_set("x").discard(str(n // 40)),
        remove,
    ],
    "text": [
        lambda m, n: m.text("x").insert(1, chr(65 + n) + chr(200 + n)),
        lambda m, n: m.text("x").append(chr(65 + n)),
        lambda m, n: cut(m.text("x"), n),
        lambda m, n: m.text("x").insert(n % (len(m.text("x")) + 1), str(n)),
        remove,
    ],
    "sequence": [
        lambda m, n: m.sequence("x").insert(0, n),
        lambda m, n: m.sequence("x").extend([n, [n]]),
        remove,
        lambda m, n: cut(m.sequence("x"), n),
    ],
}
WRITES["seeded counter"] = [lambda m, n: m.counter("x").seed(100 * n), *WRITES["counter"]]
WRITES["seeded text"] = [lambda m, n: m.text("x").seed(f"<{n}>"), *WRITES["text"][1:], remove, remove]
WRITES["moves"] = [
    move,
    lambda m, n: cut(m.sequence("x"), n),
    remove,
    move,
    lambda m, n: m.sequence("x").seed([n, 1, 2]),
]
NESTED = [write for kind in ("counter", "register", "text", "moves", "add-wins set") for write in WRITES[kind]]
WRITES["items"] = [
    within_an_item,
    lambda m, n: cut(m.sequence("x"), n),
    move,
    within_an_item,
    lambda m, n: m.sequence("x").insert_map(n % 3, {"y": n} if n % 2 else None),
    lambda m, n: m.sequence("x").append_text(str(n) * (n % 2)),
    remove,
]
LEAVES = [write for writes in WRITES.values() for write in writes]
WRITES["map"] = [
    lambda m, n: m.map("x").counter("x").increment(n + 1),
    lambda m, n: m.map("x").text("x" if n % 2 else "y").append(str(n)),
    remove,
    lambda m, n: LEAVES[n % len(LEAVES)](m.map("x").map(str(n % 3)), n),
    lambda m, n: LEAVES[n % len(LEAVES)](m.map("x"), n),
    lambda m, n: m.map("x").discard(str(n % 3)) if n % 2 else m.map("x").register("x").set(n),
]


@pytest.fixture(autouse=True)
def small_bounds(limits) -> None:
    """Small values cross pages, split nodes and rows, and are settled in several steps, too."""
    limits(SETTLED_AT_ONCE=2, MAX_ROW_BYTES=64, CHECKPOINT_DISTANCES=(8, 2, 1), FANOUT=4, NEARBY=2, PAGE=8)


def attempt(write: Callable[[Any, int], object], member: Member, number: int) -> None:
    with contextlib.suppress(WrongTypeError, InvalidValueError):
        write(member, number)


def disturb(network: Network, member: Member, draw: random.Random) -> None:
    fault = draw.choice(["restart", "checkpoint", "checkpoint", "join", "leave", "evict"])
    if fault == "restart":
        member.restart()
    elif fault == "checkpoint" and not network.history:
        member.document.storage.checkpoint()
    elif fault == "join" and len(network.members) < 5 and network.unused:
        network.join(member).check()
    elif fault in ("leave", "evict") and len(network.members) > 3:
        getattr(network, fault)(member)


def schedule(network: Network, kind: str, draw: random.Random) -> Iterator[Member]:
    """Take random steps, and yield the member of each."""
    weights = [draw.random() * (0.3 if write is remove else 1) for write in WRITES[kind]]
    writing, haste = draw.uniform(0.2, 0.5), draw.random()
    for member in network.members:
        member.clock_offset = draw.choice([0, 0, 5, 1000])
    for _ in range(STEPS):
        member, dice = draw.choice(network.members), draw.random()
        if dice < writing:
            with contextlib.suppress(InterruptedError), member.batch():
                for write in draw.choices(WRITES[kind], weights, k=draw.choice([1, 1, 1, 3])):
                    attempt(write, member, draw.randrange(100))
                if draw.random() < 0.05:
                    raise InterruptedError
        elif dice < 0.88:
            for receiver in network.members if draw.random() < haste else [member]:
                while (ready := receiver.deliverable()) and draw.random() < 0.85:
                    receiver.deliver(draw.choice(ready))
                    yield receiver
            member.stabilize()
            if draw.random() < 0.7:
                member.document.tidy()
        else:
            disturb(network, member, draw)
        if member in network.members:
            yield member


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
                    member.document.tidy()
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
