"""The registry's entries for the protocols of de Araujo 2019, with the guarantees and costs of each.

The classes here bind the trees of `broadcast` to the wire messages of each ordering.
"""

from functools import partial
from typing import Any, Final

from causalcast.protocols.ordering.fixed_tcb import TCB
from causalcast.protocols.ordering.fixed_tcb_graph import Phantom, TaggedMessage
from causalcast.protocols.stacks import Stack
from causalcast.protocols.vcube.broadcast.aggregating_repair import RepairedAggregatingTree
from causalcast.protocols.vcube.broadcast.aggregating_tree import AggregatingSingleTree, Packet
from causalcast.protocols.vcube.broadcast.aggregation import CausalMessage, ChangedVector, DirectBarrier
from causalcast.protocols.vcube.broadcast.bundling_tree import BundlingTree
from causalcast.protocols.vcube.broadcast.repaired_tree import (
    Complete,
    Known,
    RepairedSingleTree,
    RepairedTree,
    TreeAck,
    TreeCopy,
)
from causalcast.protocols.vcube.broadcast.single_tree import SingleTree
from causalcast.protocols.vcube.broadcast.vcube_tree import VCubeTree
from causalcast.protocols.vcube.process import TopicOrdering, TopicStack
from causalcast.protocols.vcube.srpt import SRPT, BrokeredSRPT, FewBrokersSRPT, ManyBrokersSRPT
from causalcast.protocols.vcube.state import CubeStack
from causalcast.protocols.vcube.topology.diagnosis import DiagnosedVCube
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.protocols.vcube.vcube_ps import VCubePS


class CausalCopy(TreeCopy, frozen=True, array_like=True, gc=False, tag=52):
    """A message on its way down a tree, with the vector clock entries that changed since its source's last one."""

    message: CausalMessage


class TaggedCopy(TreeCopy, frozen=True, array_like=True, gc=False, tag=53):
    """A message on its way down a tree, with its causal tag, or a phantom (a payload-free acknowledgement)."""

    message: TaggedMessage | Phantom


class CausalTree(RepairedTree):
    """Crash-tolerant broadcast trees whose messages carry vector clock entries."""

    wire_types = (CausalCopy, TreeAck, Complete, Known)
    copy = CausalCopy
    __slots__ = ()


class CausalSingleTree(RepairedSingleTree):
    """One crash-tolerant broadcast tree for all sources, whose messages carry vector clock entries."""

    wire_types = (CausalCopy, TreeAck, Complete, Known)
    copy = CausalCopy
    __slots__ = ()


class TaggedTree(RepairedTree):
    """Crash-tolerant broadcast trees whose messages carry the tags of tagged causal broadcast."""

    wire_types = (TaggedCopy, TreeAck, Complete, Known)
    copy = TaggedCopy
    __slots__ = ()


_ORDER: Final = frozenset({"P1", "P2", "P3"})

_causal = partial(
    Stack,
    membership=VCube,
    ordering=ChangedVector,
    wire_types=(CausalMessage, Packet),
    promises=_ORDER,
    dynamic=False,
    fifo_links=False,
    message_cost="2 numbers per entry changed; at most n-1 packets",
    process_cost="O(n) counts, the messages that wait or are held",
    source="de Araujo 2019, algorithm 2",
    survives_crashes=False,
)

_aggregating = partial(
    _causal,
    dissemination=RepairedAggregatingTree,
    wire_types=(CausalMessage, *RepairedAggregatingTree.wire_types),
    suspects=True,
    process_cost="O(n) counts, the messages that wait or are held, the last 1,024 of each member",
    source="de Araujo 2019, algorithm 2 and section 6.2.2.1",
    survives_crashes=True,
)

_topics = partial(
    TopicStack,
    membership=VCube,
    ordering=TopicOrdering,
    promises=_ORDER,
    dynamic=False,
    fifo_links=False,
    topics=True,
)

_single_rooted = partial(
    _topics,
    wire_types=SRPT.wire_types,
    message_cost="1 number; 1 copy per subscriber and relay, log2(n) of them by the root",
    process_cost="the subscribers as a set, 2 counts per link used",
    source="de Araujo 2019, sections 5.3 and 5.6.7",
    survives_crashes=False,
    suspects=True,
)

_repaired = partial(
    Stack,
    membership=DiagnosedVCube,
    dynamic=False,
    suspects=True,
    fifo_links=False,
    message_cost="the ordering's; n-1 copies, n-1 acks; log2(n) tests a round while any are on their way",
    process_cost="the ordering's; O(n) counts, the messages not known to be everywhere",
    source="de Araujo 2019, section 6.2.2.1",
)


def _deployable(kind: partial[Any], **fields: Any) -> Stack:
    fields.setdefault("sockets", "fixed")
    return CubeStack(**kind.keywords | fields, recovers=True)


VCUBE_STACKS: Final = (
    _deployable(
        _aggregating,
        name="causal-aggregation",
        summary="causal order by vector clocks over VCube trees, with messages bundled with their missing causes",
    ),
    _causal(
        name="causal-aggregation-off",
        summary="causal-aggregation without aggregation: messages are forwarded at once",
        dissemination=VCubeTree,
        message_cost="2 numbers per entry changed; n-1 sends",
    ),
    _causal(
        name="causal-aggregation-single-tree",
        summary="causal-aggregation over one tree for all sources",
        dissemination=AggregatingSingleTree,
        message_cost="2 numbers per entry changed; at most n packets",
    ),
    _causal(
        name="causal-aggregation-single-tree-off",
        summary="one tree for all sources, without aggregation",
        dissemination=SingleTree,
        message_cost="2 numbers per entry changed; n sends",
    ),
    _aggregating(
        name="causal-aggregation-barriers",
        summary="causal aggregation by causal barriers instead of vectors",
        ordering=DirectBarrier,
        message_cost="2 numbers per direct dependency; at most n-1 packets",
    ),
    _aggregating(
        name="causal-aggregation-bundling",
        summary="causal aggregation that also bundles unrelated messages while others wait",
        dissemination=BundlingTree,
    ),
    _deployable(
        _topics,
        name="vcube-ps",
        summary="topics in causal order, over one tree of subscribers per publisher",
        dissemination=VCubePS,
        wire_types=VCubePS.wire_types,
        message_cost="2 numbers per direct dependency; 1 copy and 1 ack per subscriber",
        process_cost="O(n) words per topic, the publications that wait, the last 1,024",
        sockets="service",
        suspects=True,
        offers=frozenset({"evict", "leave"}),
        source="de Araujo 2019, algorithms 3 and 4",
    ),
    _single_rooted(
        name="srpt-s",
        summary="topics over a single tree each, whose root orders all messages; a baseline",
        dissemination=SRPT,
    ),
    _single_rooted(
        name="srpt-b",
        summary="topics over a single tree of brokers each, which serve the other members; a baseline",
        dissemination=BrokeredSRPT,
    ),
    _single_rooted(
        name="srpt-b-few",
        summary="srpt-b with one broker for 127 other processes",
        dissemination=FewBrokersSRPT,
    ),
    _single_rooted(
        name="srpt-b-many",
        summary="srpt-b with one broker for each other process",
        dissemination=ManyBrokersSRPT,
    ),
)

REPAIRED_STACKS: Final = (
    _deployable(
        _repaired,
        name="vcube-tree",
        summary="causal order by vector clocks over VCube trees that are repaired when members crash",
        dissemination=CausalTree,
        ordering=ChangedVector,
        wire_types=(*CausalTree.wire_types, *DiagnosedVCube.wire_types),
        promises=_ORDER,
    ),
    _repaired(
        name="single-tree",
        summary="causal order by vector clocks over one tree that is repaired when members crash",
        dissemination=CausalSingleTree,
        ordering=ChangedVector,
        wire_types=(*CausalSingleTree.wire_types, *DiagnosedVCube.wire_types),
        promises=_ORDER,
    ),
    _deployable(
        _repaired,
        name="vcube-tree-tcb",
        summary="tagged causal delivery over VCube trees that are repaired when members crash",
        dissemination=TaggedTree,
        ordering=TCB,
        wire_types=(*TaggedTree.wire_types, *DiagnosedVCube.wire_types),
        promises=_ORDER | {"P4", "P5", "P6"},
    ),
)
"""The protocols whose VCube trees are repaired when members crash."""
