"""Properties beside P1 to P8: functions of what the applications saw. The explorer and the audit call the same ones."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import combinations, islice, pairwise
from typing import Final, NamedTuple, TypeAlias

from causalcast.model.loading import LoadError, describe, load

CORE: Final = frozenset(f"P{number}" for number in range(1, 9))
"""The properties that have checkers of their own."""
UNTRACED: Final = frozenset({"P7", "P8"})
"""Those that concern the tables of a process, which no trace shows."""
ACROSS_TOPICS: Final = "across-topics"
"""Causal order between topics; P3 alone is judged topic by topic, unless the stack promises this too."""


class Entry(NamedTuple):
    """One row of a log; `event` is `broadcast`, `deliver` or `stable`."""

    event: str
    origin: str
    counter: int
    topic: str = ""

    @property
    def message(self) -> str:
        """The message's identity: `origin:counter`, and `@topic` where it has one."""
        return f"{self.origin}:{self.counter}" + (f"@{self.topic}" if self.topic else "")


class History(NamedTuple):
    """The logs of a run, or of its beginning."""

    logs: Mapping[str, Sequence[Entry]]
    """By process, in the order in which its application saw things."""
    crashed: frozenset[str] = frozenset()
    finished: bool = True
    """Whether nothing more will happen. Judge liveness only then."""

    def deliveries(self, process: str) -> list[Entry]:
        """The deliveries of `process` in order.

        In a finished run, its broadcasts count as deliveries unless it logs deliveries of its own messages. Earlier,
        or after a crash, they are left out, because such a delivery may have been still to come.
        """
        log = self.logs[process]
        explicit = any(entry.event == "deliver" and entry.origin == process for entry in log)
        implicit = self.finished and not explicit and process not in self.crashed
        return [entry for entry in log if entry.event == "deliver" or (implicit and entry.event == "broadcast")]


Property: TypeAlias = Callable[[History], Iterable[tuple[str, str]]]
"""A function that yields a process and a description for each violation."""


def fifo(history: History) -> Iterator[tuple[str, str]]:
    """FIFO order: each process delivers the messages of one origin and topic in the order of their broadcast. O(n)."""
    for process in history.logs:
        latest: dict[tuple[str, str], Entry] = {}
        for entry in history.deliveries(process):
            before = latest.get((entry.origin, entry.topic))
            if before is not None and before.counter > entry.counter:
                yield process, f"{before.message} before {entry.message}"
            else:
                latest[entry.origin, entry.topic] = entry


def total_order(history: History) -> Iterator[tuple[str, str]]:
    """Uniform total order in each topic: two processes that both deliver two messages deliver them in the same order.

    O(n) for each pair of logs that differ.
    """
    orders: dict[tuple[str, ...], str] = {}
    for process in history.logs:
        topics: dict[str, dict[str, None]] = {}
        for entry in history.deliveries(process):
            topics.setdefault(entry.topic, {})[entry.message] = None
        for messages in topics.values():
            orders.setdefault(tuple(messages), process)
    ranked = [(process, {each: rank for rank, each in enumerate(order)}) for order, process in orders.items()]
    for (one, ranks), (other, order) in combinations(ranked, 2):
        for first, second in pairwise(filter(ranks.__contains__, order)):
            if ranks[first] > ranks[second]:
                yield other, f"{first} before {second}, but {one} delivers {second} first"
                break


def across_topics(history: History) -> Iterator[tuple[str, str]]:
    """Causal order over all topics: no process delivers a message before one that happened before it, in any topic.

    Broadcasts do not count as deliveries. O(n) operations on sets of n bits.
    """
    bits: dict[str, int] = {}
    pasts: dict[str, int] = {}
    sent = {entry.message for log in history.logs.values() for entry in log if entry.event == "broadcast"}
    positions = dict.fromkeys(history.logs, 0)
    seen = dict.fromkeys(history.logs, 0)
    moved = True
    while moved:  # each log goes on until it delivers what is not broadcast yet
        moved = False
        for process, log in history.logs.items():
            for entry in islice(log, positions[process], None):
                message = entry.message
                if entry.event == "broadcast" and message not in bits:
                    bits[message] = 1 << len(bits)
                    pasts[message] = seen[process]
                if entry.event != "stable" and message in sent:
                    if message not in bits:
                        break
                    seen[process] |= bits[message] | pasts[message]
                positions[process] += 1
                moved = True
    messages = list(bits)
    for process, log in history.logs.items():
        later = 0
        for message in reversed(dict.fromkeys(entry.message for entry in log if entry.event == "deliver")):
            if overtaken := pasts.get(message, 0) & later:
                yield process, f"{message} before its cause {messages[overtaken.bit_length() - 1]}"
            later |= bits.get(message, 0)


NAMED: Final[dict[str, Property]] = {"fifo": fifo, "total-order": total_order, ACROSS_TOPICS: across_topics}


def is_further(name: str) -> bool:
    """Whether `name` has the form of a property beside P1 to P8."""
    return name in NAMED or ":" in name


def property_named(name: str) -> Property:
    """One of `NAMED`, or the function of `module:function`. Raises `LoadError`."""
    found = load(name) if ":" in name else NAMED.get(name)
    if not callable(found):
        raise LoadError(f"{name!r} is no property; choose from P1 to P8, {', '.join(NAMED)}, or write module:function")
    return found


def further(names: Collection[str]) -> dict[str, Property]:
    """Those of `names` that are not P1 to P8, by name. Raises `LoadError`."""
    return {name: property_named(name) for name in sorted(names) if name not in CORE}


def breaches(properties: Mapping[str, Property], history: History) -> Iterator[tuple[str, str, str]]:
    """Property, process and description of each violation. Raises `LoadError` if a property itself fails."""
    for name, check in properties.items():
        try:
            for process, detail in check(history):
                yield name, process, detail
        except Exception as error:  # the user's code may raise anything
            raise LoadError(f"the property {name} must yield (process, text) and failed: {describe(error)}") from error
