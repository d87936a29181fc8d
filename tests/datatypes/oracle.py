"""Random batches for replicas, and an oracle that shares no code with the data types.

Every batch adds its own number to a grow-only set. So a test can read which batches a replica has, and it notes which
ones the writer had. From that alone the oracle computes each value, by the rules of `datatypes/datatypes.md`.
"""

from collections import defaultdict
from dataclasses import dataclass

KEYS = range(3)
FOR_EVER_S = 10**6


@dataclass
class Write:
    number: int
    past: frozenset
    """The numbers of the batches that its writer had."""
    writer: str
    kind: str
    key: object = None
    argument: object = None


def batches_at(replica):
    return frozenset(replica.grow_only_set("log").value)


def write_at(replica, write, draw):
    """Make the batch of `write`, and complete that with what it has done."""
    with replica.batch():
        replica.grow_only_set("log").add(write.number)
        replica.counter("pool").increment()
        WRITES[write.kind](replica, write, draw)


def insert_text(replica, write, draw):
    text = replica.text("text")
    write.argument = "".join(chr(0x20000 + 3 * write.number + offset) for offset in range(draw.randint(1, 3)))
    text.insert(draw.randint(0, len(text)), write.argument)


def delete_text(replica, write, draw):
    text = replica.text("text")
    start = draw.randint(0, len(text))
    write.argument = text.value[start : start + 2]
    del text[start : start + 2]


def insert_item(replica, write, draw):
    items = replica.sequence("list")
    items.insert(draw.randint(0, len(items)), write.number)


def move_item(replica, _, draw):
    if items := replica.sequence("list"):
        items.move(draw.randrange(len(items)), draw.randrange(len(items)))


def pop_item(replica, write, draw):
    if items := replica.sequence("list"):
        write.argument = items.pop(draw.randrange(len(items)))


def remove_field(replica, write, draw):
    write.key = f"{draw.choice('nfmr')}{write.key}"
    replica.map("box").discard(write.key)


def revoke_all(replica, write, _):
    permissions = replica.set("permissions", remove_wins=True)
    write.argument = permissions.value
    permissions.clear()


def begin_session(replica, write, draw):
    sessions = replica.expiring("sessions")
    sessions.set(str(write.number), write.number, seconds=draw.choice([2, 20, 1800]))
    write.argument = sessions.deadline(str(write.number))


WRITES = {
    "increment": lambda replica, write, _: replica.map("box").counter(f"n{write.key}").increment(write.number),
    "reset": lambda replica, write, _: replica.map("box").counter(f"n{write.key}").reset(),
    "add": lambda replica, write, _: replica.map("box").set("s").add(write.key),
    "discard": lambda replica, write, _: replica.map("box").set("s").discard(write.key),
    "grant": lambda replica, write, _: replica.set("permissions", remove_wins=True).add(write.key),
    "revoke": lambda replica, write, _: replica.set("permissions", remove_wins=True).discard(write.key),
    "revoke all": revoke_all,
    "enable": lambda replica, write, _: replica.map("box").flag(f"f{write.key}").enable(),
    "disable": lambda replica, write, _: replica.map("box").flag(f"f{write.key}").disable(),
    "offer": lambda replica, write, _: replica.map("box").multi_value_register(f"m{write.key}").set(write.number),
    "assign": lambda replica, write, _: replica.map("box").register(f"r{write.key}").set(write.number),
    "score": lambda replica, write, _: replica.sorted_set("scores").increment(str(write.key), write.number),
    "append": lambda replica, write, _: replica.cell("cell").append(f"{write.number} "),
    "count": lambda replica, write, _: replica.expiring("rates").increment(str(write.key), seconds=FOR_EVER_S),
    "remove box": lambda replica, *_: replica.discard("box"),
    "remove field": remove_field,
    "insert text": insert_text,
    "delete text": delete_text,
    "insert item": insert_item,
    "move item": move_item,
    "pop item": pop_item,
    "begin session": begin_session,
}


class Oracle:
    """What a replica must hold once it has exactly these writes."""

    def __init__(self, writes):
        self.writes = writes
        self._by_kind = defaultdict(list)
        for write in writes:
            self._by_kind[write.kind].append(write)

    def of(self, kind, key=None):
        return [write for write in self._by_kind[kind] if key is None or write.key == key]

    def standing(self, kind, key, undone_by, field):
        """Return the numbers of the writes to a field of the box that no removal has seen."""
        removals = [*self.of(undone_by, key), *self.of("remove box"), *self.of("remove field", field)]
        numbers = (write.number for write in self.of(kind, key))
        return [number for number in numbers if not any(number in removal.past for removal in removals)]

    def is_granted(self, key):
        grants = self.of("grant", key)
        revocations = self.of("revoke", key) + [write for write in self.of("revoke all") if key in write.argument]
        return bool(grants) and all(any(each.number in grant.past for grant in grants) for each in revocations)

    def check(self, replica):
        box = replica.map("box")
        for key in KEYS:
            assert box.counter(f"n{key}").value == sum(self.standing("increment", key, "reset", f"n{key}"))
            assert (key in box.set("s")) == bool(self.standing("add", key, "discard", "s"))
            assert box.flag(f"f{key}").value == bool(self.standing("enable", key, "disable", f"f{key}"))
            assert sorted(box.multi_value_register(f"m{key}").value) == self.standing("offer", key, "offer", f"m{key}")
            assert box.get(f"r{key}") in (self.standing("assign", key, "assign", f"r{key}") or [None])
            assert (key in replica.set("permissions", remove_wins=True)) == self.is_granted(key)
            score = replica.sorted_set("scores").score(str(key)) or 0
            assert score == sum(write.number for write in self.of("score", key))
            assert replica.expiring("rates").get(str(key), 0) == len(self.of("count", key))
        assert replica.counter("pool").value + replica.counter("moved").value == len(self.writes)
        self._check_orders(replica)

    def _check_orders(self, replica):
        appended = [int(word) for word in (replica.cell("cell").value or "").split()]
        assert sorted(appended) == [write.number for write in self.of("append")]
        for write in self.of("append"):
            assert write.past.isdisjoint(appended[appended.index(write.number) :])
        inserted = {character for write in self.of("insert text") for character in write.argument}
        deleted = {character for write in self.of("delete text") for character in write.argument}
        assert sorted(replica.text("text").value) == sorted(inserted - deleted)
        items = {write.number for write in self.of("insert item")} - {write.argument for write in self.of("pop item")}
        assert sorted(replica.sequence("list").value) == sorted(items)

    def check_sessions(self, replica, now):
        """Check a replica whose clock is right, and shows `now`."""
        for write in self.of("begin session"):
            if abs(write.argument - now) > 0.01:
                expected = write.number if write.argument > now else None
                assert replica.expiring("sessions").get(str(write.number)) == expected
