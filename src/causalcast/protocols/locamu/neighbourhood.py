"""LoCaMu's membership: the neighbours, suspicions of them, and nodes that come and go.

Source: Santos 2019, sections III.A and III.C; joins and departures are ours.

A node's *neighbours* (`near`) are all the nodes to which it has a link, and not only its parent and children.

The paper links all nodes at most f + 1 hops apart. A *lean* tree leaves out the sideways links among them, see
`is_sideways`: a detour then passes above the common ancestor. So a node has links to its ancestors and descendants
within f + 1 hops, and only the branches of the top f levels have links to each other.

A leaf joins as its parent's twin: it gets the parent's rows, and the kept messages that its own neighbours may lack. So
it can serve others in order from the start.

The parent names the child to its neighbours before it tells them of any later message, and they drop a message only
when they know that the parent has it. So they keep all that the child lacks.

An inner node is replaced in the same way, and the root as the twin of one of its children. That is enough for all
nodes that the twin's original knows. Those f + 1 hops below the new node lie beyond: either may have dropped or
forgotten what the other lacks or keeps. Their parent, a neighbour of both, connects them in two steps. It names
each to the other before it tells them of any later message, so that they keep what comes. Then it serves each, and
releases it with its own rows. A node speaks to the other only once it is released.

Frames of unknown nodes are ignored, so a node that has gone leaves no record. Two nodes each send a handshake when they
learn of the other; the later handshake is accepted, and opens their exchange.

Release 0.4.0 has sideways links, evicts nodes for a backlog, and cannot read `Shed`. Its trees change in stages, which
each node tells its neighbours. A stage never goes back.

| Stage | Meaning | Behaviour |
|---|---|---|
| (empty) | The node runs 0.4.0, or replays a journal of it | exactly the frames of 0.4.0 |
| waiting | The node is upgraded | the rules of 0.4.0 |
| ready | So are all nodes below it | the same, but it admits no node of 0.4.0 |
| lean | The root is ready, and the news has spread. A new tree begins here | no sideways links, and no evictions |
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, ClassVar, Literal, override

import msgspec

from causalcast.model import (
    InvalidNameError,
    MembershipChanged,
    NotAMemberError,
    ProcessId,
    Roster,
    UnsupportedByStackError,
)
from causalcast.protocols.layers import Directory, Membership
from causalcast.protocols.locamu.messages import Children, Gone, Join, Stage, TreePosition, Welcome
from causalcast.protocols.locamu.orphans import NAMED_BEYOND, Isolation
from causalcast.protocols.locamu.shape import distance, is_sideways, is_within, layout, on_way, parent
from causalcast.protocols.port import Port, WireMessage

if TYPE_CHECKING:
    from causalcast.protocols.locamu.locamu import LoCaMu


class TreeView(msgspec.Struct, array_like=True):
    """The state of LoCaMu's membership layer, all of which survives a crash."""

    path: str
    near: dict[str, TreePosition]
    suspects: list[str] = []
    phase: Literal["joining", "member", "leaving", "gone"] = "member"
    contact: str = ""
    """The parent through which this node is joining, until its `Welcome` has arrived."""
    applicants: list[str] = []
    """The nodes that have asked to join, and must wait."""
    awaited: list[str] = []
    """The new neighbours that this node must not contact yet, while a non-leaf node of the tree is replaced."""
    unreleased: list[tuple[str, str]] = []
    """While a non-leaf node is replaced, the pairs (a, b) where this node has yet to allow node a to contact node b."""
    new_root: str = ""
    """The replacement root, if it has joined the tree through this node."""
    stage: Stage = ""
    stages: dict[str, Stage] = {}
    """By neighbour, its reported stage in the upgrade from release 0.4.0, until this node's upgrade is complete."""
    suffix: int | None = None
    """The suffix that tells apart nodes with equal names in message ids. See `Neighbourhood._keeps_plain_ids`."""
    isolation: Isolation | None = None
    """Set on sockets while this node's subtree is disconnected from the rest of the tree. See `orphans`."""

    @property
    def is_lean(self) -> bool:
        """Whether the upgrade from release 0.4.0 is complete.

        The node then has no sideways links, and bounds a backlog by dropping messages instead of evicting nodes.
        """
        return self.stage == "lean"


class FixedTree(Membership):
    """The membership layer of a static tree, in which `f` consecutive nodes on a path may be down.

    For `children`, see `Layout`.
    """

    least_f: ClassVar[int] = 1
    first_stage: ClassVar[Stage] = ""

    def __init__(self, port: Port, roster: Roster, *, f: int = 1, children: int = 2) -> None:
        if f < self.least_f or children < 1:
            raise UnsupportedByStackError(
                f"f={f}, children={children} is no tree that survives: f is {self.least_f} or more, children 1 or more"
            )
        self.name = port.name
        self.group = roster.group
        self.reach = f + 1
        self._port = port
        self.concurrent_leavers: set[ProcessId] = set()
        """The neighbours that have left concurrently with this node, or immediately after it."""
        tree = layout(roster.names or (port.name,), children)
        near = tree.within(self.name, self.reach)
        self.initial_layout = (roster.names or (port.name,), children)
        """The names and the fan-out from which the initial tree was laid out, as far as this node knows them."""
        self.view = TreeView(tree.paths[self.name], {}, stage=self.first_stage)
        self.view.near = {name: TreePosition(path) for name, path in near.items() if self.is_near(self.view.path, path)}

    @property
    @override
    def neighbours(self) -> Sequence[ProcessId]:
        return tuple(self.view.near)

    def is_near(self, one: str, other: str) -> bool:
        """Whether the nodes at two paths have a link."""
        is_cut = self.view.is_lean and is_sideways(one, other, self.reach - 1)
        return 0 < distance(one, other) <= self.reach and not is_cut


class Neighbourhood(FixedTree):
    """LoCaMu's membership layer, which tracks the neighbours, suspicions, joins, leaves and replacements."""

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Join, Welcome, Children, Gone)
    standing: ClassVar[frozenset[str]] = frozenset({"near"})
    least_f: ClassVar[int] = 0
    first_stage: ClassVar[Stage] = "lean"

    above: LoCaMu
    directory: Directory | None = None
    """The directory of the nodes' network addresses. A host with sockets sets it."""
    name_of: Callable[[ProcessId], str] = str
    """Maps a node's identity to its name. A host that lets a name return under a new identity sets it."""
    successor: ProcessId = ""
    """The joining node that is to replace the root, whatever its name. Only a host without a journal may set it."""
    far_ancestors: tuple[tuple[str, str], ...] = ()
    """The names and addresses of the ancestors too distant to have a link, as far as the host has learnt them."""

    def attach(self, directory: Directory, name_of: Callable[[ProcessId], str]) -> None:
        """Set the host's directory of addresses, and its function from a node's identity to its name."""
        self.directory = directory
        self.name_of = name_of

    @override
    def join(self, contact: ProcessId) -> None:
        """Ask `contact` for a position in the tree. Raises `InvalidNameError` if the name implies another parent."""
        if parent(self.name) not in {"", self.name_of(contact)}:
            raise InvalidNameError(f"{self.name!r} joins through its parent {parent(self.name)!r}, not {contact!r}")
        if not self.view.near:
            self.view.phase = "joining"
            self.view.contact = contact
            self._port.send((contact,), Join(self.view.stage))

    @override
    def leave(self) -> None:
        """Leave as soon as this node is a leaf. Raises `NotAMemberError` before its join is complete."""
        if self.view.phase == "joining":
            raise NotAMemberError(f"{self.name!r} cannot leave before its join is complete")
        if self.view.phase == "member":
            self.view.phase = "leaving"
            self.changed()

    def leave_now(self) -> None:
        """Send the neighbours their backlog, and leave. An inner node's position counts as crashed until refilled."""
        for peer in self._reported:
            self.above.serve(peer)
        below = set(self.descendants if self.directory else ())
        self._port.send([peer for peer in self._reported if peer not in below], Gone(self.name, evicted=False))
        for peer in filter(below.__contains__, self._reported):
            rows = self.above.unreported_rows(peer)
            self._port.send((peer,), Gone(self.name, evicted=False, beyond=self._beyond(peer), rows=rows))
        self._end(MembershipChanged(left=(self.name,)))

    def _beyond(self, descendant: ProcessId) -> tuple[tuple[str, str], ...]:
        """Return the names and addresses of staying nodes outside the reach of `descendant`, for a leave notice."""
        near = self.view.near
        path = near[descendant].path
        others = (peer for peer in near if peer != descendant and not self.is_near(path, near[peer].path))
        return tuple(dict([*self.staying_above, *self.addresses(islice(others, NAMED_BEYOND))]).items())[:NAMED_BEYOND]

    @property
    def staying_above(self) -> tuple[tuple[str, str], ...]:
        """The names and addresses of all known ancestors, or in a disconnected subtree of the nodes outside it."""
        isolation = self.view.isolation
        if isolation is not None and isolation.beyond is not None:
            return isolation.beyond
        return tuple(dict([*self.addresses(self.ancestors), *self.far_ancestors]).items())[:NAMED_BEYOND]

    def addresses(self, peers: Iterable[ProcessId]) -> list[tuple[str, str]]:
        """Return the name and address of each of the neighbours `peers` that is not leaving."""
        directory = self.directory
        staying = (peer for peer in peers if peer not in self.concurrent_leavers)
        return [(peer, directory.where(peer)) for peer in staying] if directory else []

    def _note_isolation(self, gone: Gone) -> None:
        """Record that this node's subtree is disconnected, if `gone` says that its last linked ancestor has left."""
        view = self.view
        staying = [peer for peer in self.ancestors if peer not in self.concurrent_leavers]
        if self.directory and staying == [gone.name] and view.path.count(".") >= self.reach:
            self._isolate(gone, view.path)
            self.above.note_undelivered(gone.name, gone.rows)

    def _isolate(self, gone: Gone, top: str) -> None:
        view = self.view
        view.isolation = view.isolation or Isolation(top)
        view.isolation.top = top
        self.above.watch_all_rows()
        if gone.beyond is None:
            return
        view.isolation.beyond = gone.beyond[:NAMED_BEYOND]
        # Only a new root can reconnect a disconnected subtree, by joining through a child of the old root. So deeper
        # nodes tell their children of the disconnection.
        if view.phase != "gone" and view.path.count(".") > self.reach:
            news = Gone(gone.name, evicted=False, beyond=view.isolation.beyond, orphan=top)
            self._port.send([peer for peer in self.children if self.above.log.links[peer].shown is not None], news)

    def departed(self, peer: ProcessId) -> None:
        """Handle the host's report that `peer` has shut down permanently."""
        if peer in self.view.near and self.view.phase != "gone":
            self._remove(Gone(peer, evicted=False))
        elif peer in self.view.near:
            # A peer that leaves concurrently sends no leave notice (`Gone`) if it has received this node's notice
            # first.
            self.concurrent_leavers.add(peer)

    def expelled(self, by: ProcessId) -> None:
        """End this node's membership, because the neighbour `by` says that it is evicted."""
        if by in self.view.near and self.view.phase != "gone":
            self._end(MembershipChanged(evicted=(self.name,)))

    def strand(self) -> None:
        """Treat this node as evicted, because the host has found that the tree continues without it."""
        if self.view.phase != "gone":
            self._end(MembershipChanged(evicted=(self.name,)))

    def evict(self, peer: ProcessId) -> None:
        """Evict a neighbour permanently. Raises `NotAMemberError` for any other node."""
        if peer not in self.view.near:
            raise NotAMemberError(f"{peer!r} is no near node of {self.name!r}: evict it at its parent")
        self._remove(Gone(peer, evicted=True))

    @override
    def suspect(self, peer: ProcessId) -> None:
        if peer in self.view.near and peer not in self.view.suspects:
            self.view.suspects.append(peer)
            self.changed()

    @override
    def trust(self, peer: ProcessId) -> None:
        if peer in self.view.suspects:
            self.view.suspects.remove(peer)
            self.above.returned(peer)
            self.changed()

    def hears(self, sender: ProcessId) -> bool:
        """Whether frames from `sender` are accepted. Its first frame completes the handshake between the two nodes."""
        view = self.view
        if sender not in view.near or sender in view.awaited or view.phase == "gone":
            return False
        if self.above.log.links[sender].shown is None:
            self._introduce(sender, [*self.children, view.new_root] if view.new_root else self.children)
            self.above.report(sender)
            self._tell_stage([sender])
        return True

    def follow(self, heir: ProcessId, address: str, gone: Iterable[ProcessId]) -> None:
        """Adopt `heir` as the new parent, and evict the former parent and the nodes `gone`.

        This stands for the frames of the grandparent that admitted `heir`, which may be lost with it. `heir` must know
        this node, and so has kept all that it lacks. The grandparent must keep its link, so that this node has neither
        dropped what `heir` may lack nor forgotten what `heir` may keep.
        """
        near = self.view.near
        path = parent(self.view.path)
        for name in [name for name, position in near.items() if position.path == path]:
            self.evict(name)
        self._learn(Children(((heir, TreePosition(path, address)),)))
        for name in gone:
            if name in near:
                self.evict(name)

    # the upgrade from release 0.4.0

    def upgrade(self) -> None:
        """Begin the upgrade from release 0.4.0. Call `changed` afterwards, unless the node is not yet in a tree."""
        self._enter("waiting")

    @property
    def admits_old_nodes(self) -> bool:
        """Whether a node of release 0.4.0 may join here."""
        return self.view.stage in {"", "waiting"}

    def _advance(self) -> None:
        """Advance the upgrade from release 0.4.0 once all linked descendants are ready. At the root, complete it."""
        view = self.view
        if view.stage != "waiting" or view.applicants:
            return
        if all(view.stages.get(peer) == "ready" for peer in self.descendants):
            self._enter("ready" if parent(view.path) else "lean")

    def _enter(self, stage: Stage) -> None:
        view = self.view
        view.stage = stage
        self._tell_stage([peer for peer, link in self.above.log.links.items() if link.shown is not None])
        if view.is_lean:
            view.stages = {}
            # Causal order holds on any graph of links, so the two ends of a link need not drop it at the same time.
            parted = sorted(peer for peer, at in view.near.items() if not self.is_near(view.path, at.path))
            for peer in parted:
                self._forget(peer)
            if parted and view.phase != "joining":
                self._port.announce(MembershipChanged(left=tuple(parted)))

    def _tell_stage(self, peers: list[ProcessId]) -> None:
        if self.view.stage:
            self._port.send(peers, Children((), stage=self.view.stage))

    def _told_stage(self, sender: ProcessId, stage: Stage) -> None:
        view = self.view
        if stage == "waiting" and not self.admits_old_nodes:
            # The sender has just been upgraded from release 0.4.0, which ignored this node's upgrade stage, so send the
            # stage again.
            self._tell_stage([sender])
        if view.is_lean:
            return
        if stage == "waiting" == view.stage and sender not in view.stages:
            self._tell_stage([sender])
        view.stages[sender] = stage
        if stage == "lean":
            self._enter("lean")
        self.changed()

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        view = self.view
        match message:
            case Join(stage) if sender not in view.near and (stage or self.admits_old_nodes):
                view.applicants.append(sender)
                self.changed()
            case Welcome(path, near, rows, stage) if sender == view.contact:
                view.path = path
                view.contact = ""
                if self._keeps_plain_ids(message):
                    view.suffix = None
                # A new root does not inherit the upgrade stage "ready", since it has more nodes below it than its
                # contact has.
                if view.stage == "waiting" and (stage == "lean" or (stage == "ready" and parent(path))):
                    view.stage = stage
                self.above.inherit(rows)
                self._greet(near)
            case Children() if self.hears(sender):
                self._learn(message)
                if message.stage and view.stage:
                    self._told_stage(sender, message.stage)
            case Gone() if message.orphan:
                if sender in self.ancestors and self.hears(sender):
                    self._isolate(message, message.orphan)
            case Gone(name) if name == self.name:
                self.expelled(sender)
            case Gone(name) if name == sender and view.phase == "gone":
                self._note_isolation(message)
                self.concurrent_leavers.add(name)
            case Gone(name) if name in view.near and self.hears(sender):
                self._remove(message)

    def _keeps_plain_ids(self, welcome: Welcome) -> bool:
        """Whether this joining node must omit its id suffix, because release 0.7.0 or earlier bootstrapped its tree.

        A node of such a release drops the suffix when it forwards, so the nodes on its two sides would disagree on ids.
        No node can tell that the last of them is upgraded. Within one tree, a plain name is used only once, since the
        parent gives a returning name a new identity. The exception is a name without a dot that joins far from the
        root: it may have had another parent before, and so keeps its suffix.
        """
        is_name_checked = bool(parent(self.name)) or not parent(parent(welcome.path))
        return is_name_checked and not welcome.has_suffix

    def changed(self) -> None:
        """React to a change of the neighbours: reroute messages, and complete waiting joins and this node's leave."""
        view = self.view
        links = self.above.log.links
        if view.contact or view.phase == "gone":
            return
        self.above.reroute()
        self._release()
        if view.phase == "joining":
            if not self._reported or any(links[peer].told is None and peer not in view.suspects for peer in view.near):
                return
            view.phase = "member"
            self._port.announce(MembershipChanged(joined=tuple(sorted((self.name, *view.near)))))
        for applicant in [*view.applicants]:
            path = self.path_of(applicant)
            if not (self.unheard_behind(path) or self.above.awaited_for(path)):
                view.applicants.remove(applicant)
                self._admit(applicant)
        self._advance()
        if view.phase == "leaving" and not self.descendants and self.above.may_leave():
            self.leave_now()

    @property
    def _reported(self) -> list[ProcessId]:
        return [peer for peer, link in self.above.log.links.items() if link.told is not None]

    @property
    def children(self) -> list[ProcessId]:
        """The nodes one hop below this one."""
        return [name for name, position in self.view.near.items() if parent(position.path) == self.view.path]

    @property
    def ancestors(self) -> list[ProcessId]:
        """The ancestors to which this node has a link, the nearest first."""
        view = self.view
        above = [name for name, position in view.near.items() if view.path.startswith(f"{position.path}.")]
        return sorted(above, key=lambda name: -len(view.near[name].path))

    @property
    def descendants(self) -> list[ProcessId]:
        """The descendants to which this node has a link."""
        return [name for name, position in self.view.near.items() if position.path.startswith(f"{self.view.path}.")]

    @property
    def successor_at_root(self) -> ProcessId:
        """The root, if it is a neighbour and has replaced a root of another name. Otherwise an empty string."""
        roots = ((peer, at.path) for peer, at in self.view.near.items() if not parent(at.path))
        return next((peer for peer, path in roots if self.name_of(peer) != path), "")

    def close_to(self, path: str, names: Iterable[ProcessId]) -> tuple[tuple[ProcessId, TreePosition], ...]:
        """Return each of the neighbours `names` that also has a link to the node at `path`, with its position."""
        near = self.view.near
        return tuple(
            (name, TreePosition(near[name].path, self.directory.where(name) if self.directory else ""))
            for name in names
            if self.is_near(path, near[name].path)
        )

    def path_of(self, child: ProcessId) -> str:
        """Return the path that `child` gets if it joins here: below this node, or the root's if it is the new root."""
        name = self.name_of(child)
        above = parent(self.view.path)
        has_returned = name == above and not self.successor_at_root
        is_root = (has_returned or child == self.successor) and not parent(above)
        return above if is_root else f"{self.view.path}.{name.rpartition('.')[2]}"

    def unheard_behind(self, path: str) -> list[ProcessId]:
        """Return the nodes beyond `path` that a new node there, with a copy of this state, might not serve in order.

        These nodes have never reported, and may not know this node. Say that a site sleeps while its grandparent is
        replaced. The site may have dropped or forgotten messages without regard to the new grandparent, and only their
        parent could make up for that. A node that has joined below this one is no such case, even if the two have never
        met: each has kept everything for the other.
        """
        view = self.view
        behind = (
            peer
            for peer, position in view.near.items()
            if position.path != path and on_way(view.path, path, position.path)
        )
        return [peer for peer in behind if self._is_unheard(peer)]

    def _is_unheard(self, peer: ProcessId) -> bool:
        link = self.above.log.links[peer]
        return link.told is None and not link.has_joined_below

    def _admit(self, child: ProcessId) -> None:
        view = self.view
        path = self.path_of(child)
        if any(position.path == path for position in view.near.values()):
            return
        self._add(child, TreePosition(path))
        if not parent(path):
            view.new_root = child
        near = ((self.name, TreePosition(view.path)), *self.close_to(path, view.near))
        self._port.send((child,), Welcome(path, near, self.above.hand_down(child), view.stage, view.suffix is not None))
        for peer, link in self.above.log.links.items():
            if link.shown is not None:
                self._introduce(peer, (child,))

    def _introduce(self, peer: ProcessId, children: Iterable[ProcessId]) -> None:
        """Introduce `children` to `peer`, and list the new neighbours that `peer` must not contact yet."""
        path = self.view.near[peer].path
        awaited = [other for each, other in self.view.unreleased if each == peer]
        positions = self.close_to(path, (child for child in children if child not in awaited))
        if positions or awaited:
            self._port.send((peer,), Children(positions, self.close_to(path, awaited)))

    def _learn(self, news: Children) -> None:
        view = self.view
        unknown = [(name, position) for name, position in news.positions if name not in view.near]
        self._greet(unknown)
        for name, position in unknown:
            if name in view.near and is_within(position.path, view.path):
                self.above.log.links[name].has_joined_below = True
            if view.path.startswith(f"{position.path}.") and distance(view.path, position.path) == self.reach - 1:
                self._bridge(name)
        for name, position in news.awaited:
            if name != self.name and name not in view.near:
                view.awaited.append(name)
                self._add(name, position)
        if news.released in view.awaited:
            view.awaited.remove(news.released)
            self.above.inherit(news.rows)
            self._port.send((news.released,), Children(()))
            self.changed()

    def _bridge(self, ancestor: ProcessId) -> None:
        """Introduce a new ancestor and this node's children to each other, since the ancestor does not know them."""
        for child in self.children:
            self.view.unreleased += [(child, ancestor), (ancestor, child)]
            if self.above.log.links[child].shown is not None:
                self._introduce(child, ())
        self._release()

    def _release(self) -> None:
        for peer, other in [*self.view.unreleased]:
            if self.above.log.links[peer].told is not None:
                self.view.unreleased.remove((peer, other))
                rows = self.above.release(peer)
                self._port.send((peer,), Children((), released=other, rows=rows))

    def _greet(self, positions: Iterable[tuple[ProcessId, TreePosition]]) -> None:
        view = self.view
        for name, position in positions:
            # A node whose upgrade from 0.4.0 is incomplete also introduces nodes on other branches that need no link.
            if name != self.name and name not in view.near and self.is_near(view.path, position.path):
                self._add(name, position)
                self._port.send((name,), Children(()))

    def _add(self, name: ProcessId, position: TreePosition) -> None:
        self.view.near[name] = position
        if is_within(self.view.path, position.path):
            self.view.isolation = None
        if self.directory and position.address:
            self.directory.learn(name, position.address)
        self.above.neighbour_up(name)
        if self.view.phase != "joining":
            self._port.announce(MembershipChanged(joined=(name,)))

    def _remove(self, gone: Gone) -> None:
        view = self.view
        name = gone.name
        others = [peer for peer, _ in self.close_to(view.near[name].path, view.near) if peer not in view.awaited]
        self._port.send([*others, name] if gone.evicted else others, gone)
        self._note_isolation(gone)
        self._forget(name)
        if view.phase != "joining":
            self._port.announce(MembershipChanged(evicted=(name,)) if gone.evicted else MembershipChanged(left=(name,)))
        self.changed()

    def _forget(self, name: ProcessId) -> None:
        view = self.view
        self._port.disconnect(name)
        view.stages.pop(name, None)
        position = view.near.pop(name)
        view.suspects = [peer for peer in view.suspects if peer != name]
        view.awaited = [peer for peer in view.awaited if peer != name]
        view.unreleased = [pair for pair in view.unreleased if name not in pair]
        if view.new_root == name:
            view.new_root = ""
        self.above.neighbour_down(name)
        self.above.position_emptied(name, position.path)

    def _end(self, event: MembershipChanged) -> None:
        self.view.phase = "gone"
        self._port.announce(event)
        self._port.retire()

    @override
    def tables(self) -> dict[str, int]:
        view = self.view
        return {"near": len(view.near), "applicants": len(view.applicants), "awaited": len(view.awaited)}
