"""CPTCast, causal Plumtree: payloads along a tree, announcements on the other links, in causal order on each.

Source: Dias 2020, algorithms 2 to 15. Keeps P1, P2 and P3. Per message on the wire: its payload once a process, its
dot on every other safe link. Per link that is added: as PRC (see `prc`, whose link memory this builds on). Per process:
as PRC, and for each link the messages that wait behind one that was announced.

Theory of operation. Each safe link carries each message once: as payload (*eager*), as announcement (*lazy*), or as an
acknowledgement to somebody who has it. An announcement blocks its link, control messages included: what follows waits
until the other side has the message, either from elsewhere, which it says, or because it asked for it (GRAFT). So what
arrives on a link is in order, however the payloads came. A payload that came twice makes its link lazy (PRUNE).

| Printed | Here |
|---|---|
| algorithms 2 to 10: a new link becomes safe | `PRC`, which this class extends |
| algorithm 11, receive GOSSIP | `_arrived`; then `_expect` for a first copy, `_again` for a duplicate |
| algorithm 11, elongate | the peer leaves `_lazy`, in `_expect`, `_ask_for` and `_wanted` |
| algorithm 11, prune | `_again` |
| algorithm 11, receive PRUNE | `receive` |
| algorithm 12, receive IHAVE | `_announced` for an `Announce`; `receive` for an `Ack` |
| algorithm 12, AnnouncementTimer | `_ask_for` |
| algorithm 13, receive GRAFT | `_wanted`, `_release` |
| algorithm 13, checkWaiting | `_has`, `_release` |
| algorithm 14, forward | `_pass_on`; its lines 3 to 7 are in `SafeLinks._remember` and `PRC._expect` |
| algorithm 14, sendMsg | `_behind` |
| algorithm 15, neighbourDown | `_close_outgoing`, `_forget_incoming` |
| lazyPushPeers; eagerPushPeers | `_lazy`; the rest of `_safe` |
| missing; grafted; waiting | `_missing`; `_grafted`; `_waiting` |

Departures from the print:

* A new link uses the way that the membership knows, or asks the other side what it has (see `search`). With
  `printed=True` each new link floods DISCOVERY. `discovery=False` spares a large simulation these floods.
* Only duplicates of the leading message prune (see `pruning`), and only its first copy puts a link back into the tree.
  The other side of such a link may have been told to announce meanwhile, so what is announced over a link of the tree
  is asked for at once. With `printed=True` every message does both, and several senders never let the tree settle.
* Unless `printed`, a link that has become eager sends its queue as payloads when its announcement is answered. Line 22
  of algorithm 13 announces the next message even then.
* Unless `printed`, a new message is first announced, then sent, and then acknowledged. Algorithm 14 has the opposite
  order. Each link gets only one of the three, so the order decides only how long each waits for the sender's line.
* A duplicate from a neighbour to which no link is safe yet is not answered by PRUNE.
* IHAVE is two messages, `Announce` and `Ack`: whoever gets an announcement of what it has must always say so, for it
  may have said nothing of that message on this link before (it was delivered before the link was safe), and the
  announcer's queue would wait for ever.
* A first reception makes the message expected from every link but those that brought or announced it; algorithms 11 and
  14 leave the marking out. A second announcer of a missing message is queued too; algorithm 12 takes the branch for
  known messages.
* checkWaiting removes the entry with the identifier it is about, not the head, and a queue that runs empty has no type.
* A GRAFT for what does not wait any more sends nothing: it was sent, or is known to be there.
* A lazy link passes one message a round trip, so at a higher rate its queue would grow without bound. Unless `printed`,
  an announcement also says what has come behind it, so that both sides acknowledge what both have. Beyond `BACKLOG` the
  queue is sent as payloads.
* The announcement timer may find nobody left to ask; a link whose announcement goes unanswered for two periods of
  `STUCK_NS` is replaced by one to another neighbour.

An announcement of `cptcast` also says which messages have arrived meanwhile, because it blocks its link for a round
trip. Both sides then drop from their queues what both have. Otherwise a group on links of 20 ms would fall back to
flooding at a few dozen messages a second.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import ClassVar, Final, override

from causalcast.model import ProcessId
from causalcast.protocols.overlay.history.identity import MessageId
from causalcast.protocols.overlay.history.ledger import payload_bytes
from causalcast.protocols.overlay.history.retention import Retention
from causalcast.protocols.overlay.membership.partial_view import Overlay
from causalcast.protocols.overlay.path import LabelledMessage, PathMessage
from causalcast.protocols.overlay.prc import PRC, Ack
from causalcast.protocols.overlay.pruning import PRUNING_TIMER, Pruning
from causalcast.protocols.overlay.safelinks import Opening, RunPort
from causalcast.protocols.port import Port, Timer, WireMessage

TIMEOUT_MS: Final = 500
"""The default wait for an announced message before it is requested from its first announcer (TIMEOUT1).

Each request then gets half of this time, before the next announcer is asked (TIMEOUT2).
"""

STUCK_NS: Final = 30_000_000_000
"""The period of the check for stuck links. A link ends if an announcement is unanswered for one to two periods."""

BACKLOG: Final = 1024
"""The longest queue for which a link keeps announcing messages one by one. A longer one is sent as payloads."""

ORIGINS_SAID: Final = 128
"""The most per-origin counts in one announcement, so that it fits the smallest frame."""

type Queue = dict[MessageId | WireMessage, WireMessage]
"""A link's ordered queue of unsent messages. Payloads are keyed by their ids, control messages by themselves."""

MISSING_TIMER: Final = "cptcast.missing"
STUCK_TIMER: Final = "cptcast.stuck"


class Announce(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=133):
    """IHAVE as an announcement: the sender has this message, and the link waits until the receiver answers."""

    origin: str
    counter: int
    counts: tuple[tuple[str, int], ...] = ()
    """By origin, the sequence number up to which the sender has further messages. They need no acknowledgement."""


class Graft(WireMessage, frozen=True, array_like=True, gc=False, tag=134):
    """GRAFT: the receiver is to send the message that it announced, and payloads from now on."""

    origin: str
    counter: int


class Prune(WireMessage, frozen=True, array_like=True, gc=False, tag=135):
    """PRUNE: the receiver is to send announcements instead of payloads from now on."""


class CPTCast(PRC):
    """One process of CPTCast: the link memory of `PRC`, with payloads on the links of a tree only.

    Invariants: a queue in `_waiting` is never empty, and its head is a message that was announced on that link. Nothing
    of the queue is sent before the head is answered, which keeps the link in causal order. A message in `_missing` is
    not delivered here.
    """

    __slots__ = (
        "_batch",
        "_grafted",
        "_lazy",
        "_missing",
        "_pruning",
        "_stuck",
        "_timeout_ns",
        "_unsaid",
        "_waiting",
        "_withheld",
    )  # fmt: skip

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (*PRC.wire_types, Announce, Graft, Prune)
    timers: ClassVar[tuple[str, ...]] = (*PRC.timers, MISSING_TIMER, STUCK_TIMER, PRUNING_TIMER)

    def __init__(
        self,
        port: Port,
        membership: Overlay,
        retention: Retention | None = None,
        *,
        printed: bool = False,
        discovery: bool | None = None,
        timeout_ms: int = TIMEOUT_MS,
    ) -> None:
        """`printed` selects the published algorithm, in which every duplicate removes its link from the tree.

        It also turns `discovery` on unless that is given; see `PRC`.
        """
        super().__init__(port, membership, retention, discovery=printed if discovery is None else bool(discovery))
        if timeout_ms < 1:
            raise ValueError(f"timeout_ms is at least 1, not {timeout_ms}")
        self._timeout_ns = timeout_ms * 1_000_000
        self._pruning = None if printed else Pruning(port)
        self._lazy: dict[ProcessId, None] = {}
        """The neighbours that are sent announcements (message ids) instead of payloads."""
        self._waiting: dict[ProcessId, Queue] = {}
        """For each link that awaits the answer to an announcement, the announced message and the queue behind it."""
        self._withheld: dict[ProcessId, int] = {}
        """For each link that awaits the answer to an announcement, the bytes of the payloads in its queue."""
        self._unsaid: dict[ProcessId, dict[ProcessId, int]] = {}
        """For each link that awaits the answer to an announcement, per-origin counts of the messages queued since."""
        self._missing: dict[MessageId, list[ProcessId]] = {}
        """For each message that was announced and has not arrived, the announcers that were not asked for it yet."""
        self._grafted: dict[MessageId, list[ProcessId]] = {}
        """For each message that was announced and has not arrived, the announcers that were asked for it."""
        self._stuck: dict[ProcessId, WireMessage] | None = None
        """The message that each blocked link was waiting on when the check for stuck links was scheduled, or `None`."""
        self._batch: Callable[[ProcessId, Sequence[MessageId]], None] | None = None

    def batch_acks(self, send: Callable[[ProcessId, Sequence[MessageId]], None]) -> None:
        """Send several `Ack`s to a peer through one call of `send`, which must keep their order with other frames."""
        self._batch = send

    # ------------------------------------------------------------------ outgoing

    @override
    def _pass_on(self, message: PathMessage, sender: ProcessId | None) -> None:
        """Put a new message on every safe link: as a payload, an announcement, or an acknowledgement."""
        name = (message.origin, message.counter)
        asked = self._grafted.pop(name, ())
        announcers = self._missing.pop(name, None)
        if announcers is not None:
            self._port.cancel_timer((MISSING_TIMER, name))
        told = [*(announcers or ()), *asked]
        if sender is not None:
            told.append(sender)
        eager, lazy = self._queue_or_sort(name, message, self._lacking(message, sender), told)
        # Each neighbour that announced the message waits for an acknowledgement, even if the link to it is not safe
        # yet.
        known = [peer for peer in dict.fromkeys(told) if peer in self._safe or peer != sender]
        if self._pruning is not None:
            for peer in lazy:
                self._announce_head(peer, {name: message})
        elif known:
            self._port.send(known, Ack(*name))
        if eager:
            self._port.send(eager, message)
        if self._pruning is None:  # The published algorithm sends acknowledgements before announcements.
            for peer in lazy:
                self._announce_head(peer, {name: message})
        elif known:
            self._port.send(known, Ack(*name))

    def _queue_or_sort(
        self, name: MessageId, message: PathMessage, peers: Sequence[ProcessId], told: list[ProcessId]
    ) -> tuple[list[ProcessId], list[ProcessId]]:
        """Queue `message` on the blocked links to `peers`, and return the other peers, split into eager and lazy.

        The peers in `told` already have the message, and are left out.
        """
        eager = []
        lazy = []
        size = len(message.payload)
        for peer in peers:
            if peer in told:
                continue
            if peer in self._waiting:
                self._waiting[peer][name] = message
                self._withheld[peer] += size
                if self._withheld[peer] >= self._room and self._pace is not None:
                    self._pace.backlogged(peer)
                if self._pruning is not None:
                    self._unsaid.setdefault(peer, {})[message.origin] = message.counter
            elif peer in self._lazy:
                self._withheld[peer] = size
                lazy.append(peer)
            else:
                eager.append(peer)
        return eager, lazy

    @override
    def _pass_run_on(self, run: list[PathMessage], sender: ProcessId | None, port: RunPort) -> None:
        assert self._pruning is not None
        names = [(message.origin, message.counter) for message in run]
        if links := [peer for peer in self._in if peer != sender]:
            self._expected.update({name: links.copy() for name in names})
        if self._pruning.any_leads(names) and sender is not None:
            self._lazy.pop(sender, None)
        others = self._safe_but(sender)
        eager = [peer for peer in others if peer not in self._waiting and peer not in self._lazy]
        if len(eager) < len(others):
            self._withhold([peer for peer in others if peer not in eager], names, run)
        if eager:
            port.send_run(eager, run)
        if sender is not None and sender in self._safe:
            self._acknowledge(sender, names)

    def _withhold(self, peers: list[ProcessId], names: list[MessageId], run: list[PathMessage]) -> None:
        """Queue the batch `run`, with the ids `names`, on links that get only announcements or await an answer."""
        entries: Queue = dict(zip(names, run, strict=True))
        size = payload_bytes(run)
        counts = dict(names)
        for peer in peers:
            if peer in self._waiting:
                self._withheld[peer] += size
                self._unsaid.setdefault(peer, {}).update(counts)
            else:
                self._withheld[peer] = size
                self._announce_head(peer, {names[0]: run[0]})
                if len(run) == 1:
                    continue
                self._unsaid[peer] = dict(names[1:])
            self._waiting[peer].update(entries)
            if self._withheld[peer] >= self._room and self._pace is not None:
                self._pace.backlogged(peer)

    def _acknowledge(self, peer: ProcessId, names: Sequence[MessageId]) -> None:
        """Send `peer` an acknowledgement for each of the message ids `names`."""
        if self._batch is None:
            for name in names:
                self._port.send((peer,), Ack(*name))
        elif names:
            self._batch(peer, names)

    @override
    def _behind(self, peer: ProcessId, message: WireMessage) -> None:
        """Send a control message to `peer`, after all messages that are queued on that link."""
        if peer in self._waiting:
            self._waiting[peer][message] = message
        else:
            self._port.send((peer,), message)

    def _announce_head(self, peer: ProcessId, queue: Queue) -> None:
        """Announce the message at the head of `queue`, and block the link to `peer` until it answers."""
        head = _head(queue)
        assert isinstance(head, PathMessage)
        self._waiting[peer] = queue
        unsaid = self._unsaid.pop(peer, None)
        counts = tuple(islice(unsaid.items(), ORIGINS_SAID)) if unsaid and len(queue) > 1 else ()
        self._port.send((peer,), Announce(head.origin, head.counter, counts))
        if self._stuck is None:
            self._watch()

    def _release(self, peer: ProcessId, queue: Queue, *, as_payloads: bool) -> None:
        """Unblock the link to `peer`: send its whole queue if `as_payloads`, or else announce the next message."""
        del self._waiting[peer]
        if as_payloads or len(queue) > BACKLOG:
            for message in queue.values():
                self._port.send((peer,), message)
            if self.on_catch_up is not None and len(queue) > 1:
                self.on_catch_up(peer, len(queue))
            queue.clear()
        while queue:
            if isinstance(head := _head(queue), PathMessage):
                self._announce_head(peer, queue)
                return
            self._port.send((peer,), queue.pop(head))
        del self._withheld[peer]
        self._unsaid.pop(peer, None)

    @override
    def _has(self, sender: ProcessId, name: MessageId) -> None:
        """Take the message `name` out of the queue for `sender`, which has shown that it has the message."""
        queue = self._waiting.get(sender)
        if queue is None or name not in queue:
            return
        head = next(iter(queue))
        self._dequeue(sender, queue, (name,))
        if head == name:
            follows_print = self._pruning is None
            self._release(sender, queue, as_payloads=not follows_print and sender not in self._lazy)
        else:
            self._port.send((sender,), Ack(*name))

    def _has_all(self, sender: ProcessId, counts: dict[ProcessId, int]) -> None:
        """Dequeue and acknowledge the messages that `sender` has according to `counts`, except the queue's head."""
        queue = self._waiting.get(sender, {})
        names = [name for name in islice(queue, 1, None) if type(name) is tuple and name[1] <= counts.get(name[0], 0)]
        self._dequeue(sender, queue, names)
        self._acknowledge(sender, names)

    def _dequeue(self, peer: ProcessId, queue: Queue, names: Sequence[MessageId]) -> None:
        """Remove the messages `names` from the `queue` for `peer`, which needs no payload of them."""
        if not names:
            return
        size = payload_bytes(map(queue.pop, names))  # type: ignore[arg-type] # only messages are queued by id
        if 2 * self._withheld[peer] >= self._room and self._pace is not None:
            self._pace.advanced(peer, size)
        self._withheld[peer] -= size

    # ------------------------------------------------------------------ incoming

    @override
    def _arrived(self, sender: ProcessId, message: PathMessage) -> None:
        if sender in self._in:
            self._has(sender, (message.origin, message.counter))
            super()._arrived(sender, message)

    @property
    @override
    def takes_runs(self) -> bool:
        is_changing = self._opening or self._incoming or self._bursts or self._ahead
        return self._aging and not is_changing and self._pruning is not None

    @override
    def _count_run(
        self, sender: ProcessId, messages: Iterator[PathMessage], run: list[PathMessage]
    ) -> PathMessage | None:
        if sender not in self._in:
            return next(messages, None)
        recent = self._ledger.recent
        missing = self._missing
        for message in messages:
            origin = message.origin
            counter = message.counter
            if recent.get(origin) != counter - 1 or (missing and (origin, counter) in missing):
                return message
            recent[origin] = counter
            run.append(message)
        return None

    @override
    def _again(self, sender: ProcessId, name: MessageId) -> None:
        """After a duplicate from `sender`, remove its link from the broadcast tree, if the message may prune it."""
        prunes = self._pruning is None or name == self._pruning.leader
        if prunes and sender in self._safe:
            self._lazy[sender] = None
            self._port.send((sender,), Prune())

    @override
    def _expect(self, name: MessageId, sender: ProcessId | None) -> None:
        """Expect a duplicate of a new message over each link that has neither brought nor announced it."""
        super()._expect(name, sender)
        if (self._pruning is None or self._pruning.leads(name)) and sender is not None:
            self._lazy.pop(sender, None)
        for peer in self._missing.get(name, ()):
            self._came(peer, name)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle an acknowledgement, announcement, GRAFT or PRUNE; leave all else to `PRC`."""
        if type(message) is Ack:
            name = (message.origin, message.counter)
            if sender in self._waiting:
                self._has(sender, name)
            if sender in self._in:
                self._came(sender, name)
        elif (type(message) is PathMessage or type(message) is LabelledMessage) and message.counter > 0:
            self._arrived(sender, message)
        elif type(message) is Announce:
            if sender in self._in:
                if message.counts:
                    self._has_all(sender, dict(message.counts))
                self._announced(sender, (message.origin, message.counter))
        elif type(message) is Graft:
            self._wanted(sender, (message.origin, message.counter))
        elif type(message) is Prune:
            if sender in self._safe:
                self._lazy[sender] = None
        else:
            super().receive(sender, message)

    def receive_acks(self, sender: ProcessId, names: Sequence[MessageId]) -> None:
        """Handle an `Ack` from `sender` for each of the ids `names`, and the one for the announced message last.

        Otherwise each of `names` would become the head of the queue in turn, and be announced in vain.
        """
        if (queue := self._waiting.get(sender)) is not None:
            head = next(iter(queue))
            queued = dict.fromkeys(filter(queue.__contains__, names))
            behind = [name for name in queued if name != head]
            self._dequeue(sender, queue, behind)
            self._acknowledge(sender, behind)
            if len(behind) < len(queued):
                self._has(sender, head)  # type: ignore[arg-type] # the queue's head is a message id
        expected = self._expected if sender in self._in else {}
        for name in names:
            # Stop expecting a duplicate of the message from `sender`. This inlines `_came`, to save a call for each
            # message.
            if (links := expected.get(name)) is not None and sender in links:
                links.remove(sender)
                if not links:
                    del expected[name]

    @override
    def _skipped(self, sender: ProcessId, end_of: Callable[[ProcessId], int]) -> None:
        super()._skipped(sender, end_of)
        for name in [name for name in self._missing if name[1] <= end_of(name[0])]:
            self._port.cancel_timer((MISSING_TIMER, name))
            self._port.send((*self._missing.pop(name), *self._grafted.pop(name, ())), Ack(*name))

    def _announced(self, sender: ProcessId, name: MessageId) -> None:
        """Acknowledge an announced message that has arrived. Request a missing one, at once or after a timeout."""
        if name in self._expected or self._ledger.is_already_counted(*name):
            self._came(sender, name)
            queue = self._waiting.get(sender)
            crossing = queue and next(iter(queue)) == name
            self._has(sender, name)
            if not crossing:
                self._port.send((sender,), Ack(*name))
            return
        announcers = self._missing.get(name)
        if self._pruning is not None and self.is_eager(sender) and name not in self._grafted:
            self._missing[name] = [sender, *(peer for peer in announcers or () if peer != sender)]
            self._ask_for(name)
        elif announcers is None:
            self._missing[name] = [sender]
            self._port.set_timer(self._timeout_ns, (MISSING_TIMER, name))
        elif sender not in announcers:
            if not announcers:
                # All earlier announcers were asked, and may all be gone, so schedule a request to this one.
                self._port.set_timer(self._timeout_ns // 2, (MISSING_TIMER, name))
            announcers.append(sender)

    def _wanted(self, sender: ProcessId, name: MessageId) -> None:
        """Handle a request for payloads (GRAFT): add the link to the tree, and send its queue if `name` heads it."""
        self._lazy.pop(sender, None)
        queue = self._waiting.get(sender)
        if queue and next(iter(queue)) == name:
            self._release(sender, queue, as_payloads=True)

    # ------------------------------------------------------------------ links and time

    @override
    def _close_outgoing(self, peer: ProcessId) -> None:
        super()._close_outgoing(peer)
        self._waiting.pop(peer, None)
        self._withheld.pop(peer, None)
        self._unsaid.pop(peer, None)
        self._lazy.pop(peer, None)

    @override
    def _forget_incoming(self, peer: ProcessId) -> None:
        super()._forget_incoming(peer)
        for announcers in self._missing.values():
            if peer in announcers:
                announcers.remove(peer)
        for name, asked in list(self._grafted.items()):
            if peer in asked:
                asked.remove(peer)
                if not asked:
                    del self._grafted[name]

    @override
    def _opened(self, peer: ProcessId) -> Opening:
        self._lazy.pop(peer, None)
        return super()._opened(peer)

    @override
    def timer(self, timer: Timer) -> None:
        """Handle a timer: request a missing message, check for stuck links, end a pruning period, or defer to `PRC`."""
        if timer == STUCK_TIMER:
            self._unstick()
        elif timer == PRUNING_TIMER and self._pruning is not None:
            self._pruning.age()
        elif isinstance(timer, tuple) and timer[0] == MISSING_TIMER:
            self._ask_for(timer[1])
        else:
            super().timer(timer)

    def _ask_for(self, name: MessageId) -> None:
        """Send GRAFT to the next announcer of the missing message `name`."""
        announcers = self._missing.get(name)
        if announcers is None:
            return
        if not announcers:
            if name not in self._grafted:
                # All announcers are gone. Forget the message until another neighbour announces or sends it.
                del self._missing[name]
            return
        peer = announcers.pop(0)
        self._lazy.pop(peer, None)
        self._grafted.setdefault(name, []).append(peer)
        self._port.send((peer,), Graft(*name))
        self._port.set_timer(self._timeout_ns // 2, (MISSING_TIMER, name))

    def _watch(self) -> None:
        self._stuck = {peer: _head(queue) for peer, queue in self._waiting.items()}
        self._port.set_timer(STUCK_NS, STUCK_TIMER)

    def _unstick(self) -> None:
        """Replace each neighbour whose link has been blocked by one unanswered announcement for a whole period."""
        before = self._stuck or {}
        self._stuck = None
        for peer, head in before.items():
            queue = self._waiting.get(peer)
            if queue is not None and _head(queue) is head and not self._membership.is_pinned(peer):
                self._membership.switch_neighbour(peer)
        if self._waiting and self._stuck is None:
            self._watch()

    @override
    def withheld_bytes(self, peer: ProcessId) -> int:
        return self._withheld.get(peer, 0)

    @override
    def withheld_counts(self) -> dict[ProcessId, int]:
        return {peer: len(queue) for peer, queue in self._waiting.items()}

    def is_eager(self, peer: ProcessId) -> bool:
        """Whether `peer` is sent payloads, not announcements."""
        return peer in self._safe and peer not in self._lazy

    standing = PRC.standing | {"lazy"}

    @override
    def tables(self) -> dict[str, int]:
        return {
            **super().tables(),
            "lazy": len(self._lazy),
            "waiting": sum(map(len, self._waiting.values())),
            "unsaid": len(self._unsaid),
            "missing": len(self._missing),
            "grafted": len(self._grafted),
        }


def _head(queue: Queue) -> WireMessage:
    return next(iter(queue.values()))
