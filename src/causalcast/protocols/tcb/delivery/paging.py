"""Paging: old unstable messages move from the graph to pages of the `backlog`, and return when they are stable.

A stable page returns so that the application gets its `Stable` events. Pages return one at a time, at the pace at which
the application takes those events, so the end of a long absence needs little memory. Source: ours.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import repeat
from operator import attrgetter, itemgetter

from causalcast.model import Tag
from causalcast.protocols.ordering.fixed_tcb_graph import DELIVERED
from causalcast.protocols.tcb.delivery.repair import DotRepair
from causalcast.protocols.tcb.state.backlog import PageContents, is_within
from causalcast.protocols.tcb.state.graph import RESTORED, index_of
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.members import MemberTable
from causalcast.protocols.tcb.wire.messages import DotNode, Dotted, DottedMessage
from causalcast.protocols.tcb.wire.spans import SpanNode, StablePart, stretches


class Paging:
    """Moves old unstable messages from the causal graph to backlog pages, and restores them once they are stable.

    Invariant: while there are pages, no node in memory is reported stable, because its causes may be in a page and
    their events come first. The release of the last page reports the nodes that were delayed.
    """

    __slots__ = ("_ledger", "_members", "_repair", "_tell_stable")

    def __init__(
        self,
        members: MemberTable,
        ledger: DotLedger,
        repair: DotRepair,
        tell_stable: Callable[[list[DotNode | StablePart]], None],
    ) -> None:
        """The callback `tell_stable` reports the given messages, single or in batches, as causally stable."""
        self._members = members
        self._ledger = ledger
        self._repair = repair
        self._tell_stable = tell_stable

    def mark(self) -> None:
        """Checkpoint the consumed message counts, and page out the oldest unstable messages if there are too many."""
        # Report and drop up to two stable pages of old messages for each new page, so that the stored pages drain under
        # any load.
        self._release_page()
        self._release_page()
        ledger = self._ledger
        stable = ledger.vectors.by_column()
        absence = bool(self._members.parked) or self._repair.is_fetching
        for mark in ledger.backlog.mark(ledger.taken, stable, absence=absence):
            self._make_page(mark, stable)

    def _make_page(self, mark: dict[str, int], stable: Mapping[str, int]) -> None:
        """Move the oldest unstable messages, up to the version vector `mark`, from memory to a new backlog page."""
        graph = self._ledger.graph
        backlog = self._ledger.backlog
        vectors = self._ledger.vectors
        start = backlog.pages[-1].mark if backlog.pages else stable
        parts: list[DotNode | SpanNode] = []
        for column in stable:
            counts = start.get(column, 0), mark.get(column, 0)
            parts += graph.cut_spans(column, *counts)
            parts += [node for node in graph.singles_between(column, *counts) if node.stage == DELIVERED]
        contents = PageContents(vectors.view.column_names, [], [])
        for part in sorted(parts, key=index_of):
            past = vectors.lanes.unpack(part.past)
            if isinstance(part, SpanNode):
                contents.dots += part.messages()
                columns: list[Iterable[int]] = list(map(repeat, past))
                columns[vectors.view.columns[part.column]] = range(part.first, part.last + 1)
                contents.pasts += zip(*columns, strict=False)
            elif dot := part.message:
                contents.dots.append(dot)
                contents.pasts.append(past)
                # Membership changes are rare and the membership layer looks them up, so they also stay in the graph.
                if type(dot) is DottedMessage:
                    graph.leave(part)
        backlog.append(mark, contents)

    def release(self) -> None:
        """Emit the `Stable` events of the next backlog page, once the application has consumed the previous page's."""
        while self._ledger.backlog.last_told is None and self._release_page():
            pass

    def _release_page(self) -> bool:
        """If the oldest backlog page is stable, report its messages and drop it. Return whether a page was dropped."""
        backlog = self._ledger.backlog
        if not backlog.pages or not self._members.is_member:
            return False
        page = backlog.pages[0]
        stable = self._ledger.vectors.by_column()
        if not is_within(page.mark, stable):
            return False
        unseen = {column: backlog.unseen.get(column, 0) for column in stable}
        parts = [] if is_within(page.mark, unseen) else self._restore_page(backlog.read(page), unseen)
        backlog.drop_oldest()
        self._tell_stable(parts)
        if not backlog.pages:
            backlog.last_told = None
            self._tell_stable(self._ledger.graph.unreported(stable))
        elif parts:
            last = parts[-1]
            tag = last.tag if isinstance(last, DotNode) else last.tags[-1]
            assert tag is not None
            backlog.last_told = tag.origin, tag.counter
        return True

    def _restore_page(self, contents: PageContents, unseen: Mapping[str, int]) -> list[DotNode | StablePart]:
        """Restore a backlog page's messages to the causal graph, and return them in order.

        Messages within the version vector `unseen` are skipped.

        No member is forgotten while there are pages, so the present view has every column of the page.
        """
        ledger = self._ledger
        view = ledger.vectors.view
        pack = ledger.vectors.lanes.pack
        dots = contents.dots
        pasts = contents.pasts
        members = len(view)
        if contents.columns != view.column_names:
            named = (dict(zip(contents.columns, past, strict=True)) for past in pasts)
            pasts = [tuple([past.get(column, 0) for column in view.columns]) for past in named]
        offset = RESTORED + ledger.deliveries
        parts: list[DotNode | StablePart] = []
        for positions, is_span in stretches(dots):
            chosen = slice(positions.start, positions.stop)
            if is_span and (span := self._span_of(dots[chosen], pasts[chosen], offset + positions.start, unseen)):
                ledger.graph.enter_span(span)
                parts.append(span.stable_through(span.last))
                continue
            for position, dot, past in zip(positions, dots[chosen], pasts[chosen], strict=True):
                if type(dot) is DottedMessage and dot.counter > unseen[dot.origin]:
                    context = dot.context if dot.seen is None else dot.seen
                    tag = Tag(dot.origin, dot.counter, context, past[:members], view)
                    node = DotNode(dot.origin, dot.counter, DELIVERED, 0, offset + position, pack(past), tag, dot)
                    node.digest = dot.digest
                    parts.append(ledger.graph.enter(node))
        ledger.deliveries += len(pasts)
        return parts

    def _span_of(
        self, dots: list[Dotted], pasts: list[tuple[int, ...]], index: int, unseen: Mapping[str, int]
    ) -> SpanNode | None:
        """Build one graph node for `dots`, which are consecutive messages of one origin from a backlog page.

        Return `None` if any message is `unseen`, or adds more than itself to the causal past of its predecessor.
        """
        vectors = self._ledger.vectors
        view = vectors.view
        first = dots[0]
        assert type(first) is DottedMessage
        origin = first.origin
        unit = vectors.lanes.units[view.columns[origin]]
        past = vectors.lanes.pack(pasts[0])
        # The causal pasts of one origin's messages only grow, so it suffices to check the first and the last message.
        if first.counter <= unseen[origin] or vectors.lanes.pack(pasts[-1]) != past + (len(dots) - 1) * unit:
            return None
        counters = range(first.counter, first.counter + len(dots))
        counts = map(itemgetter(slice(len(view))), pasts)
        tags = list(map(Tag, repeat(origin), counters, map(attrgetter("context"), dots), counts, repeat(view)))
        payloads = list(map(attrgetter("payload"), dots))
        digests = list(map(attrgetter("digest"), dots))
        return SpanNode(origin, first.counter, index, past, unit, first.topic, tags, payloads, digests)
