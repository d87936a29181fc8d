"""A *run* is a batch of consecutive messages of one stream, which differ only in their payloads and numbers.

A node makes the same decisions for all messages of a run. So its host hands it the first one as usual, and offers the
rest to `LoCaMuProcess.continue_run`. That leads to the same deliveries, frames and state as handing them over singly,
which is what a replay of the journal does. `broadcast_run` is the same for a publisher.
Nothing on the wire marks a run.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Any, Final, Protocol

from causalcast.model import Message, ProcessId
from causalcast.protocols.locamu.messages import Copy, PathCopy
from causalcast.protocols.port import WireMessage

LEAST_RUN: Final = 4
"""The fewest consecutive messages to process as a batch. Fewer are cheaper to process one by one."""

_COUNTER: Final = attrgetter("counter")
_SHARED_FIELDS: Final[dict[type, Callable[[Any], object]]] = {
    Copy: attrgetter("origin", "topic", "suffix"),
    PathCopy: attrgetter("origin", "topic", "suffix", "path"),
}


class RunPort(Protocol):
    """The batch operations that a host offers in addition to its `Port`, if it passes messages in batches."""

    def send_run(self, destinations: Sequence[ProcessId], copies: Sequence[Copy]) -> None:
        """Send all `copies`, in order, to each of `destinations`."""

    def deliver_run(self, messages: Iterable[Message]) -> None:
        """Deliver all `messages` to the application, in order."""


def split_runs(messages: Iterable[WireMessage]) -> Iterator[tuple[Sequence[WireMessage], Sequence[Copy]]]:
    """Split `messages`, in order, into pairs: a list to process singly, and the batch that follows it in one stream."""
    singles: list[WireMessage] = []
    for kind, alike in groupby(messages, type):
        if kind not in _SHARED_FIELDS:
            singles += alike
            continue
        for _, of_row in groupby(alike, _SHARED_FIELDS[kind]):
            run: list[Any] = [*of_row]
            if len(run) >= LEAST_RUN and [*map(_COUNTER, run)] == [*range(run[0].counter, run[0].counter + len(run))]:
                yield [*singles, run[0]], run[1:]
                singles = []
            else:
                singles += run
    yield singles, ()
