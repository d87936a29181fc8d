"""The ledger of one process of `tcb-dynamic`: which dots it has, the stage of each, and what other members have.

Each member numbers its dots in two *columns*: its messages, and its *changes* (joins, leaves, evictions, forgettings
and roles). A dot is *delivered* once its past is, *taken* once it is in the past of this process's next dot, and
*stable* once it is in the past of the latest dot or phantom of every current member.

`ordering` enters the dots. The other parts of the protocol ask the ledger, and so need not know the ordering.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain

from causalcast.model import ProcessId, RawDot, Roster
from causalcast.model.view import View
from causalcast.protocols.ordering.fixed_tcb_graph import DELIVERED, RECEIVED, SLOT
from causalcast.protocols.ordering.meter import Meter
from causalcast.protocols.port import Port
from causalcast.protocols.tcb.state.backlog import DotBacklog
from causalcast.protocols.tcb.state.contexts import Contexts
from causalcast.protocols.tcb.state.graph import DotGraph, index_of
from causalcast.protocols.tcb.state.phantoms import Phantoms
from causalcast.protocols.tcb.state.vectors import Vectors
from causalcast.protocols.tcb.wire.digests import UNKNOWN, DigestHistory, suffix_of
from causalcast.protocols.tcb.wire.messages import DotNode, Dotted, DottedMessage, columns_of, member_of


class DotLedger:
    """The dots that one process knows, and the version vectors of its delivered, consumed and stable dots.

    Invariants:

    * `taken` and `delivered` have the columns of `vectors.view`, in that order, and `taken[c] <= delivered[c]`.
      In the own two columns both are equal.
    * A delivered dot that is not stable is in the `graph` or in a page of the `backlog`.
    * No attribute but `deliveries` is ever assigned again. Containers change in place, so that the ordering can keep
      its own references to them and save a look-up for each message.
    """

    __slots__ = (
        "backlog",
        "contexts",
        "delivered",
        "deliveries",
        "dot_contexts",
        "graph",
        "history",
        "meter",
        "name",
        "own_columns",
        "phantoms",
        "taken",
        "untaken_changes",
        "vectors",
    )

    def __init__(self, port: Port, roster: Roster) -> None:
        self.name = port.name
        self.own_columns = columns_of(self.name)
        """The names of this process's two dot sequences (columns): one for messages, one for membership changes."""
        self.meter = Meter()
        self.vectors = Vectors(View(roster, roster.topic, 0, roster.group), self.meter)
        self.taken: dict[str, int] = dict.fromkeys(self.vectors.view.columns, 0)
        """The version vector of the consumed dots, which are in the causal past of this process's next dot."""
        self.delivered = dict(self.taken)
        """The version vector of the delivered dots."""
        self.deliveries = 0
        """The position that the next delivered dot gets in the order of delivery."""
        self.contexts = Contexts()
        self.untaken_changes: list[DotNode] = []
        """The delivered membership changes whose causal past has not been fully consumed, in delivery order."""
        self.dot_contexts: dict[RawDot, tuple[RawDot, ...]] = {}
        """The immediate predecessors, including membership changes, of each delivered but unconsumed message.

        A message is listed only if its tag, which names only messages, has different predecessors.
        """
        self.graph = DotGraph()
        self.backlog = DotBacklog()
        self.history = DigestHistory(self.name)
        self.phantoms = Phantoms(port, len(roster))

    # ------------------------------------------------------------------ columns

    def set_counts(self, taken: dict[str, int], delivered: dict[str, int]) -> None:
        """Replace the version vectors of the consumed and the delivered dots, including the order of their entries."""
        self.taken.clear()
        self.taken.update(taken)
        self.delivered.clear()
        self.delivered.update(delivered)

    def add_member(self, name: ProcessId, past: int, epoch: int) -> None:
        """Add vector entries for the member `name`, which joined in `epoch` with the causal past `past`.

        Stability waits for the new member from now on.
        """
        for column in columns_of(name):
            self.taken[column] = 0
            self.delivered[column] = 0
        self.vectors.heard = {**self.vectors.heard, name: past}
        self._change_view(self.vectors.view.with_member(name, epoch))

    def forget_members(self, names: Collection[ProcessId], epoch: int) -> None:
        """Drop the vector entries (columns) of former members that no causal context can name any more."""
        for name in sorted(names):
            self.history.forget(name, self.delivered[name])
            self.graph.payloadless.pop(name, None)
            self.phantoms.forget(name)
        self._change_view(self.vectors.view.without(names, epoch))

    def _change_view(self, view: View) -> None:
        self.vectors.change_view(view, self.nodes_with_vectors())
        taken = {column: self.taken[column] for column in view.columns}
        delivered = {column: self.delivered[column] for column in view.columns}
        self.set_counts(taken, delivered)
        self.phantoms.idle.members(len(view))

    def learn_suffix(self, name: ProcessId) -> None:
        """Add the message id suffix that the first message of `name` announced, if any, to the membership view.

        Call this before tagging that message.
        """
        if (suffix := suffix_of(self.history.runs.get(name, ()))) is not None:
            self.vectors.view.suffixes[name] = suffix

    def learn_suffixes(self) -> None:
        """Copy into the membership view the members' message id suffixes that only the digest history has.

        An upgrade leaves such suffixes. They go into a new view, since a message keeps the id that an earlier release
        has given it.
        """
        view = self.vectors.view
        runs = self.history.runs
        unknown = [name for name in view if name not in view.suffixes and suffix_of(runs.get(name, ())) is not None]
        if unknown:
            self._change_view(view.renewed())
        for name in unknown:
            self.learn_suffix(name)

    def nodes_with_vectors(self) -> Iterator[DotNode]:
        """Iterate over all nodes whose packed vector must be repacked when the layout of the vectors changes."""
        return chain(self.graph.nodes.values(), self.history.floors.values())

    # ------------------------------------------------------------------ single dots

    def node(self, dot: RawDot) -> DotNode | None:
        """Return the graph node of a delivered dot, or a substitute with only its digest and causal past, or `None`."""
        column, counter = dot
        node = self.graph.find(dot) or self.history.floors.get(column)
        if node is not None and node.counter >= counter:
            return node if node.counter == counter else None
        found = self.backlog.find(dot) if self.backlog.pages else None
        if found is None:
            return None
        digest, past = found
        return DotNode(column, counter, DELIVERED, past=self.vectors.packed(past), digest=digest)

    def digest(self, dot: RawDot) -> int:
        """The digest of `dot`; 0 if the dot is not delivered here, or if its digest is not kept any more."""
        column, counter = dot
        is_delivered = 0 < counter <= self.delivered.get(column, 0)
        node = self.node(dot) if is_delivered else None
        return 0 if node is None else node.digest

    def digest_sum(self, context: Iterable[RawDot]) -> int:
        """Return the sum of the digests of the delivered dots in `context`; at least `UNKNOWN` if one is not known."""
        total = 0
        nodes = self.graph.singles
        for dot in context:
            node = nodes.get(dot) or self.node(dot)
            total += (node and node.digest) or UNKNOWN
        return total

    def unstable_message(self, dot: RawDot) -> DottedMessage | None:
        """Return the message that `dot` names, if it is in the causal graph or in a backlog page."""
        node = self.graph.find(dot)
        message = node.message if node is not None else self.backlog.message(dot)
        return message if type(message) is DottedMessage else None

    def is_in(self, past: int, dot: RawDot) -> bool:
        """Whether the delivered `dot` is within the packed version vector `past`. A removed member's dot always is."""
        column, counter = dot
        return column not in self.delivered or self.vectors.count(past, column) >= counter

    @property
    def last_own_change(self) -> RawDot:
        """The dot of this process's latest membership change, which is its leave while the process is leaving."""
        column = self.own_columns[1]
        return column, self.taken[column]

    # ------------------------------------------------------------------ many dots

    def beyond(self, have: Mapping[str, int], last: Mapping[str, int]) -> Iterator[Dotted]:
        """Iterate in causal order over the stored dots beyond the version vector `have`.

        All paged-out dots are included, and the dots in memory up to the version vector `last`.
        """
        return chain.from_iterable(self._lists_beyond(have, last))

    def _lists_beyond(self, have: Mapping[str, int], last: Mapping[str, int]) -> Iterator[Sequence[Dotted]]:
        have = {column: max(count, self.graph.payloadless.get(column, 0)) for column, count in have.items()}
        yield from self.backlog.beyond(have)
        paged = self.backlog.pages[-1].mark if self.backlog.pages else {}
        lacking = [column for column in last if have[column] < last[column]]
        columns = [self.graph.parts_between(each, max(have[each], paged.get(each, 0)), last[each]) for each in lacking]
        for part in merge(*columns, key=index_of):
            if not isinstance(part, DotNode):
                yield part.messages()
            elif message := part.message:
                yield (message,)

    def own_dots_lacked_by(self, name: ProcessId) -> Iterator[Dotted]:
        """Iterate over this process's dots that the member `name` has not acknowledged, in causal order."""
        heard = self.vectors.by_column(self.vectors.heard.get(name))
        have = self.delivered | {column: heard[column] for column in self.own_columns}
        return self.beyond(have, self.delivered)

    def unstable_messages(self, after: Mapping[ProcessId, int]) -> Iterator[DottedMessage]:
        """Iterate in causal order over the unstable messages of each origin in `after`, above its counter there."""
        stable = self.vectors.by_column()
        have = self.delivered | {origin: max(count, stable[origin]) for origin, count in after.items()}
        return (dot for dot in self.beyond(have, self.delivered) if isinstance(dot, DottedMessage))

    def unstable_changes(self) -> list[Dotted]:
        """Return the membership changes that are delivered and not yet causally stable."""
        view = self.vectors.view
        stable = self.vectors.by_column()
        change_columns = view.column_names[len(view) :]
        spans = (
            self.graph.singles_between(column, stable[column], self.delivered[column]) for column in change_columns
        )
        return [message for span in spans for node in span if (message := node.message)]

    def missing(self) -> dict[str, int]:
        """Return each dot sequence's highest undelivered counter on which a received dot or acknowledgement depends."""
        named = [dot for phantom in self.phantoms.waiting.values() for dot in phantom.context]
        if self.graph.pending:
            named += [dot for dot, node in self.graph.singles.items() if node.stage == SLOT]
        return dict(sorted(dot for dot in named if self.delivered.get(dot[0], 0) < dot[1]))

    def gaps(self) -> dict[str, int]:
        """Return the dot sequences (columns) that block a dot or acknowledgement, and whose next dot has not arrived.

        Each column maps to its highest awaited counter.
        """
        delivered = self.delivered
        missing = self.missing()
        for node in self.graph.of([(column, delivered.get(column, 0) + 1) for column in missing]):
            if node.stage == RECEIVED:
                del missing[node.column]
        return missing

    # ------------------------------------------------------------------ what this process and the others have

    @property
    def is_caught_up(self) -> bool:
        """Whether the application has consumed all messages that this process has delivered."""
        return self.taken == self.delivered

    def stable_count(self, column: str) -> int:
        """Return how many dots of `column`, a known member's sequence, are causally stable."""
        return self.vectors.stable[self.vectors.view.columns[column]]

    def heard(self, name: ProcessId) -> tuple[int, ...]:
        """Return the version vector that `name` has acknowledged; empty if stability does not wait for `name`."""
        past = self.vectors.heard.get(name)
        return () if past is None else self.vectors.lanes.unpack(past)

    def has_taken_change(self, name: ProcessId, counter: int) -> bool:
        """Whether the member `name` has acknowledged this process's membership change number `counter`."""
        return self.vectors.count(self.vectors.heard.get(name, 0), self.own_columns[1]) >= counter

    def lag(self, name: ProcessId) -> int:
        """Return how many of this process's messages the member `name` has not acknowledged."""
        past = self.vectors.heard.get(name)
        return 0 if past is None else self.taken[self.name] - self.vectors.count(past, self.name)

    def lags(self) -> dict[ProcessId, int]:
        """Return, for each member that lags, how many of this process's messages it has not acknowledged."""
        sent = self.taken[self.name]
        lanes = self.vectors.lanes
        shift = lanes.shifts[self.vectors.view.columns[self.name]]
        heard = self.vectors.heard.items() if sent else ()
        return {name: lag for name, past in heard if (lag := sent - (past >> shift & lanes.mask))}

    def lacking(self, name: ProcessId) -> dict[ProcessId, tuple[int, int]]:
        """Return the acknowledged and the local message count of each origin whose messages `name` may lack."""
        past = self.vectors.heard.get(name)
        counts = () if past is None else zip(self.vectors.view.names, self.vectors.messages(past), strict=True)
        taken = self.taken
        return {origin: (count, taken[origin]) for origin, count in counts if count < taken[origin] and origin != name}

    def unacknowledged_dots(self, name: ProcessId, without: Collection[ProcessId]) -> dict[str, int]:
        """Return, for each dot sequence, the last consumed dot that the member `name` has not acknowledged.

        The sequences of the origins `without` are omitted.
        """
        heard = self.vectors.by_column(self.vectors.heard.get(name))
        columns = (column for column in heard if member_of(column) not in without)
        return {column: self.taken[column] for column in columns if heard[column] < self.taken[column]}

    def progress(self, name: ProcessId) -> int:
        """Return how many messages from members other than itself the member `name` has acknowledged."""
        past = self.vectors.heard.get(name)
        return 0 if past is None else sum(self.vectors.messages(past)) - self.vectors.count(past, name)

    def backlog_sizes(self) -> dict[ProcessId, int]:
        """Return the size in bytes of the backlog pages that each other member has not acknowledged."""
        return {name: self.backlog_size(name) for name in self.vectors.heard} if self.backlog.pages else {}

    def backlog_size(self, name: ProcessId) -> int:
        """Return the bytes of the backlog pages that `name` lacks; 0 if stability does not wait for `name`."""
        past = self.vectors.heard.get(name)
        return 0 if past is None else sum(page.size for page in self.backlog.lacking(self.vectors.by_column(past)))

    def acknowledged_by(self, dot: RawDot, among: Collection[ProcessId] | None = None) -> list[ProcessId]:
        """Return the members, including this process, that are known to have consumed the message `dot` (k-stability).

        A joiner counts only once it has sent something: before, it may lack the state that its join promises. Every
        member has taken every message of a forgotten member. Source: Younes 2023, future work, "K-stability".
        """
        origin, counter = dot
        is_forgotten = origin not in self.taken
        names = [name for name, count in self.acknowledged_counts(origin).items() if is_forgotten or count >= counter]
        return names if among is None else [name for name in names if name in among]

    def acknowledged_counts(self, origin: ProcessId) -> dict[ProcessId, int]:
        """Return how many messages of `origin` each member has acknowledged; all 0 if `origin` is forgotten.

        As in `acknowledged_by`, a member that has sent nothing yet is omitted.
        """
        vectors = self.vectors
        is_known = origin in self.taken
        shift = vectors.lanes.shifts[vectors.view.columns[origin]] if is_known else 0
        mask = vectors.lanes.mask if is_known else 0
        counts = {name: past >> shift & mask for name, past in vectors.heard.items() if self._has_spoken(name)}
        counts[self.name] = self.taken.get(origin, 0)
        return counts

    def _has_spoken(self, name: ProcessId) -> bool:
        return name in self.phantoms.spoken or any(self.delivered[column] for column in columns_of(name))
