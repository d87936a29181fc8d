"""The registry's entries for the overlays, with the guarantees and costs of each.

These stacks serve groups that are too large for a member to know all others. They use partial views and session links,
and their metadata for each message has a constant size.
"""

from functools import partial
from typing import Final

from causalcast.protocols.ordering import TCB
from causalcast.protocols.overlay.cptcast import CPTCast
from causalcast.protocols.overlay.flood import Flood
from causalcast.protocols.overlay.history.retention import BY_NUMBER
from causalcast.protocols.overlay.membership.circulant import CirculantMembership
from causalcast.protocols.overlay.membership.cyclon import Cyclon
from causalcast.protocols.overlay.membership.hyparview import HyParView
from causalcast.protocols.overlay.membership.spray import Spray
from causalcast.protocols.overlay.path import Path
from causalcast.protocols.overlay.pc import PC
from causalcast.protocols.overlay.plumtree import Plumtree
from causalcast.protocols.overlay.prc import PRC
from causalcast.protocols.stacks import Stack

OVERLAY_STACKS: Final = (
    Stack(
        name="flood",
        summary="flooding, which is causal while no link is added and reliable while no link fails; the control",
        membership=HyParView,
        dissemination=Flood,
        ordering=Path,
        wire_types=(*Path.wire_types, *HyParView.wire_types),
        promises=frozenset({"P1", "P2", "P7", "P8"}),
        dynamic=True,
        fifo_links=True,
        session_links=True,
        message_cost="1 dot; on every link",
        process_cost="2 views, a window of numbers per origin heard of lately",
        source="Nédelec 2018, algorithm 1; Dias 2020, section 4.2.1",
    ),
    Stack(
        name="plumtree",
        summary="reliable, unordered broadcast with payloads along a tree and announcements on the other links",
        membership=HyParView,
        dissemination=Plumtree,
        ordering=Path,
        wire_types=(*Path.wire_types, *Plumtree.wire_types, *HyParView.wire_types),
        promises=frozenset({"P1", "P2", "P7", "P8"}),
        dynamic=True,
        fifo_links=False,
        session_links=True,
        message_cost="1 dot; payload once a process, 1 dot on every other link",
        process_cost="2 views, a window of numbers per origin heard of lately, messages of the last minutes",
        source="Dias 2020, sections 2.3 and 3.4.2",
    ),
    Stack(
        name="tcb-plumtree",
        sockets="fixed",
        summary="the tags and stability of tcb, with payloads sent along a spanning tree",
        membership=CirculantMembership,
        dissemination=partial(Plumtree, retention=BY_NUMBER),
        ordering=TCB,
        wire_types=(*TCB.wire_types, *Plumtree.wire_types),
        promises=frozenset({"P1", "P2", "P3", "P4", "P5", "P6"}),
        dynamic=False,
        fifo_links=False,
        message_cost="1 dot + 1 per immediate predecessor; n-1 sends in all, 1 dot on every other link",
        process_cost="1 node and 1 vector per unstable message, O(n^2) counts, the latest 8,192 messages",
        source="Younes 2023, algorithms 8 to 11; Dias 2020, section 3.4.2",
    ),
    Stack(
        name="pc",
        sockets="service",
        topics=True,
        one_order=True,
        summary="causal order from FIFO links: a new link carries messages only after a ping has proved it safe",
        membership=Spray,
        dissemination=PC,
        ordering=Path,
        wire_types=(*Path.wire_types, *PC.wire_types, *Spray.wire_types),
        promises=frozenset({"P1", "P2", "P3", "P7", "P8"}),
        dynamic=True,
        offers=frozenset({"merge"}),
        fifo_links=True,
        session_links=True,
        message_cost="1 dot; on every safe link",
        process_cost="about ln(n) arcs, a count per origin heard of lately, messages of the last minutes, buffers",
        source="Nédelec 2018, algorithms 2 and 3, section 4",
    ),
    Stack(
        name="prc",
        sockets="service",
        topics=True,
        one_order=True,
        summary="causal order from FIFO links, each of which remembers the duplicates that it has yet to deliver",
        membership=HyParView,
        dissemination=PRC,
        ordering=Path,
        wire_types=(*Path.wire_types, *PRC.wire_types, *HyParView.wire_types),
        promises=frozenset({"P1", "P2", "P3", "P7", "P8"}),
        dynamic=True,
        offers=frozenset({"merge"}),
        fifo_links=True,
        session_links=True,
        message_cost="1 dot; on every safe link, both ways",
        process_cost="2 views, messages still expected (none at rest), messages of the last minutes",
        source="Dias 2020, algorithms 1 to 10",
    ),
    Stack(
        name="cptcast",
        sockets="service",
        topics=True,
        one_order=True,
        summary="causal order from FIFO links, with payloads sent along a spanning tree",
        membership=HyParView,
        dissemination=CPTCast,
        ordering=Path,
        wire_types=(*Path.wire_types, *CPTCast.wire_types, *HyParView.wire_types),
        promises=frozenset({"P1", "P2", "P3", "P7", "P8"}),
        dynamic=True,
        offers=frozenset({"merge"}),
        fifo_links=True,
        session_links=True,
        message_cost="1 dot; payload once a process, 1 dot on every other safe link",
        process_cost="2 views, messages still expected or held up (none at rest), messages of the last minutes",
        source="Dias 2020, algorithms 2 to 15",
    ),
    Stack(
        name="cptcast-cyclon",
        summary="cptcast over partial views that are shuffled continuously",
        membership=Cyclon,
        dissemination=CPTCast,
        ordering=Path,
        wire_types=(*Path.wire_types, *CPTCast.wire_types, *Cyclon.wire_types),
        promises=frozenset({"P1", "P2", "P3", "P7", "P8"}),
        dynamic=True,
        offers=frozenset({"merge"}),
        fifo_links=True,
        session_links=True,
        message_cost="1 dot; payload once a process, 1 dot on every other safe link",
        process_cost="a view, messages still expected or held up (none at rest), messages of the last minutes",
        source="Dias 2020, algorithms 2 to 15, section 5.2",
    ),
)
