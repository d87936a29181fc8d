"""Paging: old unstable messages move from the graph to pages of the `backlog`, and return when they are stable.

A stable page returns so that the application gets its `Stable` events. Pages return one at a time, at the pace at which
the application takes those events, so the end of a long absence needs little memory. Source: ours.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.model import Tag
from causalcast.protocols.ordering.tcb_graph import DELIVERED
from causalcast.protocols.tcb_dynamic.state.backlog import PageContents, is_within
from causalcast.protocols.tcb_dynamic.state.graph import RESTORED, index_of
from causalcast.protocols.tcb_dynamic.wire.messages import DotNode, DottedMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from causalcast.protocols.tcb_dynamic.delivery.repair import DotRepair
    from causalcast.protocols.tcb_dynamic.state.ledger import DotLedger
    from causalcast.protocols.tcb_dynamic.state.members import MemberTable


class Paging:
    """Moves the dots of one process between its graph and its backlog.

    Invariant: while there are pages, no node in memory is reported stable, because its causes may be in a page and
    their events come first. The release of the last page reports the nodes that were delayed.
    """

    __slots__ = ("_ledger", "_members", "_repair", "_tell_stable")

    def __init__(
        self, members: MemberTable, ledger: DotLedger, repair: DotRepair, tell_stable: Callable[[list[DotNode]], None]
    ) -> None:
        """`tell_stable` reports nodes of the graph as stable."""
        self._members = members
        self._ledger = ledger
        self._repair = repair
        self._tell_stable = tell_stable

    def mark(self) -> None:
        """Record what is taken, and move the oldest unstable messages to pages if there are too many."""
        if self._members.rules < (0, 1, 1):
            return
        # Two pages out for each one in, so that the backlog ends under any load.
        self._release_page()
        self._release_page()
        ledger = self._ledger
        stable = ledger.vectors.by_column()
        absence = bool(self._members.parked) or self._repair.is_fetching
        for mark in ledger.backlog.mark(ledger.taken, stable, absence=absence):
            self._make_page(mark, stable)

    def _make_page(self, mark: dict[str, int], stable: Mapping[str, int]) -> None:
        """Store the delivered dots between the last page, or the stable counts, and `mark`."""
        graph = self._ledger.graph
        backlog = self._ledger.backlog
        vectors = self._ledger.vectors
        start = backlog.pages[-1].mark if backlog.pages else stable
        spans = (graph.between(column, start.get(column, 0), mark.get(column, 0)) for column in stable)
        nodes = sorted([node for span in spans for node in span if node.stage == DELIVERED], key=index_of)
        dots = [message for node in nodes if (message := node.message)]
        pasts = [vectors.lanes.unpack(node.past) for node in nodes]
        backlog.append(mark, PageContents(vectors.view.column_names, dots, pasts))
        for dot in dots:
            # Changes are few, and the membership looks them up: they stay in the graph as well.
            if type(dot) is DottedMessage:
                del graph.nodes[dot.origin, dot.counter]

    def release(self) -> None:
        """Tell the application of the next stable page, if it has taken the events of the previous one."""
        while self._ledger.backlog.last_told is None and self._release_page():
            pass

    def _release_page(self) -> bool:
        """Report and drop the oldest page if it is stable; return whether it was."""
        backlog = self._ledger.backlog
        if not backlog.pages or not self._members.is_member:
            return False
        page = backlog.pages[0]
        stable = self._ledger.vectors.by_column()
        if not is_within(page.mark, stable):
            return False
        unseen = {column: backlog.unseen.get(column, 0) for column in stable}
        nodes = [] if is_within(page.mark, unseen) else self._restore_page(backlog.read(page), unseen)
        backlog.drop_oldest()
        self._tell_stable(nodes)
        if not backlog.pages:
            backlog.last_told = None
            rest = self._ledger.graph.nodes.values()
            delayed = [node for node in rest if node.stage == DELIVERED and node.counter <= stable[node.column]]
            self._tell_stable(delayed)
        elif nodes:
            backlog.last_told = nodes[-1].column, nodes[-1].counter
        return True

    def _restore_page(self, contents: PageContents, unseen: Mapping[str, int]) -> list[DotNode]:
        """Put the messages of a page back into the graph, except the `unseen` ones, and return their nodes.

        No member is forgotten while there are pages, so the present view has every column of the page.
        """
        ledger = self._ledger
        view = ledger.vectors.view
        pack = ledger.vectors.lanes.pack
        graph = ledger.graph.nodes
        pasts = contents.pasts
        members = len(view)
        if contents.columns != view.column_names:
            named = (dict(zip(contents.columns, past, strict=True)) for past in pasts)
            pasts = [tuple([past.get(column, 0) for column in view.columns]) for past in named]
        nodes = []
        for index, (dot, past) in enumerate(zip(contents.dots, pasts, strict=True), RESTORED + ledger.deliveries):
            if type(dot) is DottedMessage and dot.counter > unseen[dot.origin]:
                tag = Tag(dot.origin, dot.counter, dot.context if dot.seen is None else dot.seen, past[:members], view)
                node = DotNode(dot.origin, dot.counter, DELIVERED, 0, index, pack(past), tag, dot, dot.digest)
                graph[dot.origin, dot.counter] = node
                nodes.append(node)
        ledger.deliveries += len(pasts)
        return nodes
