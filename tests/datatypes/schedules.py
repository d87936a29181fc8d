"""Random writes of every type, and random schedules of them."""

import contextlib
import random
from collections.abc import Callable, Iterator
from typing import Any

from causalcast.datatypes.core.errors import InvalidValueError, WrongTypeError
from tests.datatypes.network import Member, Network
from tests.effort import examples

SCHEDULES = examples(gate=30, full=1000)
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
WRITES["seeded register"] = [lambda m, n: m.register("x").setdefault(-n), *WRITES["register"]]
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
                member.document.maintain()
        else:
            disturb(network, member, draw)
        if member in network.members:
            yield member
