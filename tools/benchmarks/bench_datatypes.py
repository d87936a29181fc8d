"""The replicated data types beside pycrdt: CPU for an operation, and what deleted values leave.

Both run without a network. An operation includes encoding or decoding its message; ours also include the rows for the
journal, checkpoints and settling. `benchmarks.absent_replica` measures memory on real members.
"""

import gc
import random
import time
from collections.abc import Callable
from typing import Any

import pycrdt

from benchmarks.report import Case, write
from causalcast.datatypes.crdts.map import SharedMap
from causalcast.datatypes.documents.document import Document
from causalcast.model import Roster, Tag

OPERATIONS = 100_000
BETWEEN_STABLE = 5000
"""Operations between two rounds of stability."""
ROSTER = Roster(["paris", "tokyo"])
TAGS = [
    Tag("paris", count, (), (count, 0), ROSTER) for count in range(1, OPERATIONS + OPERATIONS // BETWEEN_STABLE + 1)
]
"""A group makes these; `bench_delivery` has their cost."""


class Ours:
    """A writer and a reader."""

    name = "causalcast"
    rounds = 3

    def __init__(self) -> None:
        self.messages: list[bytes] = []
        self.rows: dict[str, bytes] = {}
        self.writer, self.reader = Document("paris", self.rows, self), Document("tokyo", {}, self)
        self.values = SharedMap(self.writer, ())
        self.text, self.map, self.batch = self.values.text("text"), self.values.map("map"), self.writer.batch
        self.count = 0

    def send(self, payload: bytes, _name: str) -> None:
        self.messages.append(payload)

    send_sequel = send

    def now_us(self) -> int:
        return time.time_ns() // 1000

    def check_read(self) -> None: ...

    def check_write(self) -> None: ...

    def crash(self, error: BaseException) -> None: ...

    def settle(self) -> None:
        self.writer.stable(("paris", self.count + len(self.messages)))
        self.writer.maintain()

    def deliver(self) -> None:
        for tag, payload in zip(TAGS[self.count : self.count + len(self.messages)], self.messages, strict=True):
            self.reader.receive(tag, payload)
        self.count += len(self.messages)
        self.messages.clear()
        self.reader.maintain()

    def agree(self) -> bool:
        return self.reader.root.read() == self.values.value

    def stored_bytes(self) -> int:
        while self.writer.root.tagged:
            self.settle()
        return sum(len(content) for row, content in self.rows.items() if row != "head")


class Theirs:
    name = "pycrdt"
    rounds = 1  # one takes many seconds

    def __init__(self) -> None:
        self.messages: list[bytes] = []
        self.writer: Any = pycrdt.Doc({"text": pycrdt.Text(), "map": pycrdt.Map()})
        self.reader: Any = pycrdt.Doc({"text": pycrdt.Text()})
        self.text, self.map, self.batch = self.writer["text"], self.writer["map"], self.writer.transaction
        self.writer.observe(lambda event: self.messages.append(event.update))

    def settle(self) -> None: ...

    def deliver(self) -> None:
        for update in self.messages:
            self.reader.apply_update(update)
        self.messages.clear()

    def agree(self) -> bool:
        return str(self.reader["text"]) == str(self.text)

    def stored_bytes(self) -> int:
        return len(self.writer.get_update())


def keystrokes(jumps: float) -> list[int]:
    """Positions of typing; a backspace, one in five, is negative. The cursor jumps with probability `jumps`."""
    draw, cursor, length, strokes = random.Random(1), 0, 0, []
    for _ in range(OPERATIONS):
        if draw.random() < jumps:
            cursor = draw.randint(0, length)
        step = -1 if cursor and draw.random() < 0.2 else 1
        strokes.append(cursor * step)
        cursor, length = cursor + step, length + step
    return strokes


def editor(pair: Any) -> Callable[[int], None]:
    text = pair.text

    def edit(position: int) -> None:
        if position < 0:
            del text[-position - 1]
        else:
            text.insert(position, "x")

    return edit


def once(pair: Any, operation: Callable[[Any], None], arguments: list[Any], batch: int) -> tuple[float, float]:
    local = remote = 0.0
    gc.collect()
    for first in range(0, len(arguments), BETWEEN_STABLE):
        start = time.process_time()
        if batch == 1:
            for argument in arguments[first : first + BETWEEN_STABLE]:
                operation(argument)
        else:
            for at in range(first, first + BETWEEN_STABLE, batch):
                with pair.batch():
                    for argument in arguments[at : at + batch]:
                        operation(argument)
        pair.settle()
        middle = time.process_time()
        pair.deliver()
        local, remote = local + middle - start, remote + time.process_time() - middle
    assert pair.agree()
    return local * 1e6 / len(arguments), remote * 1e6 / len(arguments)


def timed(name: str, library: Any, operation: Callable[[Any], Any], arguments: list[Any], batch: int) -> Case:
    rounds = [once(pair, operation(pair), arguments, batch) for pair in (library() for _ in range(library.rounds))]
    local, remote = map(min, zip(*rounds, strict=True))
    return Case(f"{name}, {batch} a batch: {library.name}", {"writer_us": local, "other_member_us": remote})


def left_over(pair: Any) -> Case:
    for number in range(20_000):
        pair.map[str(number)] = number
        del pair.map[str(number)]
    return Case(f"20,000 set and delete: {pair.name}", {"bytes_left": pair.stored_bytes()})


def main() -> None:
    typing = keystrokes(0.02)
    cases = [timed("text, typing", library, editor, typing, batch) for batch in (1, 100) for library in (Ours, Theirs)]
    elements = [f"element {number}" for number in range(OPERATIONS)]
    cases += [
        timed("text, random positions", Ours, editor, keystrokes(1), 100),
        timed("counter", Ours, lambda pair: pair.values.counter("n").increment, [1] * OPERATIONS, 100),
        timed(
            "a new counter each", Ours, lambda pair: lambda name: pair.values.counter(name).increment(), elements, 100
        ),
        timed("add-wins set", Ours, lambda pair: pair.values.set("s").add, elements, 100),
        timed("remove-wins set", Ours, lambda pair: pair.values.set("s", remove_wins=True).add, elements, 100),
        left_over(Ours()),
        left_over(Theirs()),
    ]
    write("datatypes", cases)


if __name__ == "__main__":
    main()
