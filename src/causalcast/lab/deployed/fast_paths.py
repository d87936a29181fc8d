"""Observers of the calls by which a host handles many messages at once, past `Process.receive` and the `Port`.

Each makes the call that the host would have made, and tells the log what the messages would have caused one by one. So
a measured member runs the code of a deployed one. `ObservedFastPaths` passes no other call on: a new fast path that
goes through `protocols.port.fast_paths` fails in the laboratory until it is observed here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, override

from causalcast.model import Delivered, Event, Message, ProcessId, Stable
from causalcast.protocols import WireMessage
from causalcast.protocols.overlay.history.identity import MessageId
from causalcast.protocols.overlay.path import Path, PathMessage
from causalcast.protocols.overlay.prc import Ack

if TYPE_CHECKING:
    from causalcast.lab.deployed.log import CallLog


class ObservedFastPaths:
    """Stands in for the layer of `process` that takes many messages at once. The methods are those of that layer."""

    def __init__(self, layer: Any, process: Any, name: ProcessId, log: CallLog) -> None:
        self._layer = layer
        self._process = process
        self._name = name
        self._log = log

    # PC-broadcast and CPTCast

    def receive_run(self, sender: ProcessId, messages: Iterator[PathMessage], port: Any) -> None:
        """See `SafeLinks.receive_run`."""
        run = [*messages]
        observed = _OverlayRunPort(port, self._name, self._log, self._process.ordering)
        with self._log.receiving(self._name, sender, run):
            self._layer.receive_run(sender, iter(run), observed)

    def batch_acks(self, send: Callable[[ProcessId, Sequence[MessageId]], None]) -> None:
        """See `CPTCast.batch_acks`."""

        def observed(peer: ProcessId, names: Sequence[MessageId]) -> None:
            for name in names:
                self._log.sent(self._name, (peer,), Ack(*name))
            send(peer, names)

        self._layer.batch_acks(observed)

    def receive_acks(self, sender: ProcessId, names: Sequence[MessageId]) -> None:
        """See `CPTCast.receive_acks`."""
        with self._log.receiving(self._name, sender, [Ack(*name) for name in names]):
            self._layer.receive_acks(sender, names)

    # LoCaMu

    def continue_run(self, sender: ProcessId, copies: Sequence[WireMessage], port: Any) -> bool:
        """See `LoCaMuProcess.continue_run`."""
        taken = [*copies]
        with self._log.receiving(self._name, sender, taken):
            is_taken: bool = self._layer.continue_run(sender, copies, _RunPort(port, self._name, self._log))
            if not is_taken:
                taken.clear()
        return is_taken

    # TCB

    def follow(self, sender: ProcessId, messages: Iterator[WireMessage]) -> WireMessage | None:
        """See `TCBOrdering.follow`."""
        taken: list[WireMessage] = []

        def noted(message: WireMessage) -> WireMessage:
            taken.append(message)
            return message

        with self._log.receiving(self._name, sender, taken):
            other: WireMessage | None = self._layer.follow(sender, map(noted, messages))
            if other is not None:
                taken.pop()
        return other

    def receive_span(self, sender: ProcessId, span: Any) -> None:
        """See `TCBOrdering.receive_span`."""
        with self._log.receiving(self._name, sender, [*span.unfolded(sender)]):
            self._layer.receive_span(sender, span)

    def enqueue_with(self, enqueue: Callable[[Iterable[Event]], None]) -> None:
        """See `TCBOrdering.enqueue_with`."""

        def observed(events: Iterable[Event]) -> None:
            events = [*events]
            for event in events:
                if isinstance(event, Delivered):
                    self._log.delivered(self._name, event.message)
                elif isinstance(event, Stable):
                    self._log.stable(self._name, event.tag)
            enqueue(events)

        self._layer.enqueue_with(observed)


class _RunPort:
    """The `RunPort` of a host of LoCaMu, which tells the log of each message."""

    def __init__(self, port: Any, name: ProcessId, log: CallLog) -> None:
        self._port = port
        self._name = name
        self._log = log

    def send_run(self, destinations: Sequence[ProcessId], messages: Sequence[WireMessage]) -> None:
        peers = tuple(destinations)
        for message in messages:
            self._log.sent(self._name, peers, message)
        self._port.send_run(destinations, messages)

    def deliver_run(self, messages: Iterable[Any]) -> None:
        run = [*messages]
        for message in self._delivered(run):
            self._log.delivered(self._name, message)
        self._port.deliver_run(run)

    def _delivered(self, run: list[Any]) -> Iterable[Message]:
        return run


class _OverlayRunPort(_RunPort):
    """That of an overlay, which is given frames to deliver."""

    def __init__(self, port: Any, name: ProcessId, log: CallLog, ordering: Path) -> None:
        super().__init__(port, name, log)
        self._ordering = ordering

    @override
    def _delivered(self, run: list[Any]) -> Iterable[Message]:
        return (event.message for event in self._ordering.deliveries(run))
