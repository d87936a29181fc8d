"""LoCaMu's membership enters this node into its tree, admits joiners, and ends the links to nodes that are gone.

A node knows only its neighbours. This part owns the `Lifecycle` that the journal keeps, and the links that are about
to end. The host calls it at the start and for each membership event, and the mesh calls it for each hello. Finding the
tree is in `bootstrap`, `search` and `older_tree`, and replacing a root in `succession`.

A joiner is admitted only to a position whose holder is silent, and only once the nodes behind that position have
reported or are evicted. Otherwise it could not be served in causal order.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Collection
from typing import TYPE_CHECKING, Final, override

from causalcast.model import EvictedError, MembershipChanged, ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.locamu.orphans import NAMED_BEYOND
from causalcast.protocols.locamu.shape import is_within, parent
from causalcast.runtime.hosts.durable.membership import DurableMembership
from causalcast.runtime.hosts.locamu.bootstrap import MAY_FOUND, THROUGH_PARENT
from causalcast.runtime.journal import inputs
from causalcast.runtime.journal.journal import JournalError
from causalcast.runtime.journal.lifecycle import Lifecycle
from causalcast.runtime.journal.snapshot import DynamicHostState
from causalcast.runtime.limits import GRACE_S, JOIN_S, SUSPECT_S
from causalcast.runtime.links.link import DurableLink
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.address_book import BookEntry
from causalcast.runtime.transport.frames import EARLY, EVICTED, OUTDATED, PARTED, REFUSED, Hello, LinkError
from causalcast.runtime.transport.identity import new_suffix
from causalcast.runtime.transport.joining import NOT_IN_YET, ContactLostError, JoinError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.locamu.host import LoCaMuHost

UNMET_BRANCH_S: Final = 40.0
"""How long a new root waits for nodes on other branches before it evicts them, if its contact has never met them.

A running node needs up to one pause of its search, a dial's time-out and a suspicion to notice that the root is lost.
"""


class LoCaMuMembership(DurableMembership):
    """The membership of one node of a tree."""

    _host: LoCaMuHost

    def __init__(self, host: LoCaMuHost) -> None:
        super().__init__(host)
        self._contacts = host.settings.contacts
        self.lifecycle = Lifecycle()
        self.ending_links: dict[ProcessId, int] = {}
        """The peers whose links end at the next poll, each with the close code that tells the peer why."""
        self._advice_if_outdated = ""
        """The advice to log if the journal proves outdated, for an application that replaces the journal itself."""
        self._root_asks = (-math.inf, -math.inf)
        """The times of a new root's first and latest request to join through this node."""
        self._admitted_by: ProcessId = ""
        """The node through which this node has joined. It is empty after a recovery from a snapshot."""
        self._first_near: frozenset[ProcessId] = frozenset()
        """The neighbours that this node had when its start-up completed."""
        self._unmet_since: dict[ProcessId, float] = {}
        """For each child that no node can introduce to this root any more, when its first query in that state came."""

    @property
    @override
    def members(self) -> tuple[ProcessId, ...]:
        """This node and its neighbours, which are the only nodes that it knows."""
        host = self._host
        return tuple(sorted((host.name, *host.tree.view.near)))

    @property
    def is_unattended_root(self) -> bool:
        """Whether this node is the root of a tree of buses without journals, which needs no operator for repairs."""
        host = self._host
        return self.lifecycle.begun and self.is_member and not parent(host.tree.view.path) and host.unattended.applies

    @property
    def is_rootless_bus(self) -> bool:
        """Whether this node is a bus among nodes without journals, and its ancestors are gone or long silent."""
        host = self._host
        tree = host.tree
        reaches_none = all(host.liveness.silent.get(peer, 0) >= SUSPECT_S for peer in tree.ancestors)
        return self.is_member and bool(parent(tree.view.path)) and reaches_none and host.unattended.applies

    @property
    @override
    def must_rejoin(self) -> bool:
        """Whether the node of the journal has left, was evicted, or was never admitted.

        A root that has had children is excepted: if they have another root by now, it would bootstrap a second tree.
        """
        host = self._host
        view = host.tree.view
        can_find_tree = bool(view.contact or (self._contacts and parent(view.path)))
        return view.phase == "gone" and (can_find_tree or host.older.is_alone)

    def prepare_start(self, *, joins: bool) -> None:
        """Check that this node can start, and give a new one its identity. Raises `JoinError` and `JournalError`."""
        host = self._host
        if host.storage.recorder is not None and host.tree.view.phase == "gone":
            raise JournalError(
                f"{host.name} of {host.storage.recorder.journal.path} is out of its tree; {self._rejoin_advice}"
            )
        if joins and parent(host.name) and not self._contacts:
            raise JoinError(f"{host.name} is not a root: give the address of its parent {parent(host.name)} to join")
        if joins and host.name != member_name(host.name) and not self.lifecycle.identity:
            host.perform(inputs.Assumed(host.name, "", [], {}, applies=False))
        if joins:
            host.perform(inputs.SuffixDrawn(new_suffix()))
            host.bootstrap.refuse_links()
        elif parent(parent(host.tree.view.path)):
            host.mesh.me.deployment.withhold()

    async def enter(self, *, joins: bool) -> None:
        """Join a tree or bootstrap one, or else return to the tree of the journal. The host listens already."""
        host = self._host
        if joins:
            contact = await host.bootstrap.find()
            if contact is not None:
                host.perform(inputs.AskedToJoin(contact, takes_state=False))
            host.mesh.closed_because = None
        if not self.lifecycle.begun:
            host.perform(inputs.Bootstrapped())
        await self._wait_until_in()
        self._first_near = frozenset(host.tree.view.near)
        host.unattended.start()
        # The nodes of a tree that has lost its root rejoin within `SEARCH_S`. Wait for them, since they would miss this
        # new root's messages if it terminated before they had joined.
        if awaited := host.bootstrap.rootless if joins and not parent(host.tree.view.path) else ():
            await host.until(lambda: set(map(member_name, host.tree.view.near)).issuperset(awaited), JOIN_S)

    async def _wait_until_in(self) -> None:
        """Wait until the join completes. Fail if nothing of the contact's backlog arrives for `JOIN_S`."""
        host = self._host
        contact = host.tree.view.contact
        progress = self._progress_of(contact)
        while not await host.until(lambda: self._is_in() or self.is_evicted, JOIN_S):
            before = progress
            progress = self._progress_of(contact)
            if progress == before:
                who = contact or "its parent"
                if host.older.replaced([host.tree.view.contact]):
                    # This root's contact is being replaced, and the replacement needs this root to be up first. So
                    # abandon the join; this root's next start will not wait for that contact.
                    host.perform(inputs.Stranded(f"{who} has not admitted it"))
                # A bus has no operator who could retry the join, so it gets an error on which it retries by itself.
                error = ContactLostError if host.settings.policy.retries_join else JoinError
                raise error(f"{host.name} was not admitted within {JOIN_S:g} s: check {who}, and try again")
        if not self._is_in():
            raise self.eviction()

    def _progress_of(self, contact: ProcessId) -> tuple[int, int]:
        """Return a value that keeps changing while frames arrive from `contact`, until its `Welcome` ends the join."""
        host = self._host
        link = host.links.get(contact)
        return (link.expected, link.partial_bytes) if link is not None and host.tree.view.contact else (0, 0)

    def check_joiner(self, hello: Hello) -> list[ProcessId]:
        """Return the silent nodes that must be evicted to admit a joiner. Raises `LinkError` if it cannot join here.

        These are the holder of the joiner's position, and the nodes beyond that position to which the joiner could not
        send messages in causal order.
        """
        host = self._host
        if host.tree.view.contact:
            # Refuse joiners until the answer to this node's own join (`Welcome`) has listed the nodes below this node.
            claim = MAY_FOUND if host.bootstrap.succeeds_root else ""
            raise LinkError(host.name + NOT_IN_YET + claim, EARLY)
        joiner = hello.sender
        near = host.tree.view.near
        name = member_name(joiner)
        host.succession.consider(hello)
        path = host.tree.path_of(joiner)
        self._check_name(name, path)
        holder = next((peer for peer, position in near.items() if position.path == path), None)
        if holder == joiner and host.mesh.book.incarnation(joiner) == hello.incarnation:
            return []
        if holder is None and parent(path) and host.bootstrap.has_same_list(hello):
            self._pass_on_to_parent(name)
            if self.is_rootless_bus:
                raise LinkError(host.name + NOT_IN_YET + host.succession.state_of_root(), EARLY)
            # Search all neighbours for a node with the joiner's name, since such a node may have joined under another
            # parent during or before an outage.
            holder = next((peer for peer in near if member_name(peer) == name and peer != joiner), None)
        if holder is not None and not parent(path) and member_name(holder) != name:
            self._pass_on_to_parent(name)
        if holder is not None and holder not in host.liveness.silent:
            host.liveness.probe(holder)
            raise LinkError(f"another {name!r} is running: stop that one, or take a new name", EARLY)
        unheard = host.tree.unheard_behind(path)
        advice = ", or evict it" if host.settings.policy.has_operator else ""
        if expected := self._still_expected(unheard, path):
            raise LinkError(f"{host.name} has had no contact with {expected[0]} yet: start that node{advice}", EARLY)
        absent = host.liveness.not_answering(
            [peer for peer in host.dissemination.needed_for(path) if peer not in unheard]
        )
        if host.unattended.applies:
            unheard += [peer for peer in absent if peer in host.liveness.silent]
        if awaited := [peer for peer in absent if peer not in unheard]:
            raise LinkError(f"a new root needs {', '.join(awaited)} to answer: start each such node{advice}", EARLY)
        # A node that has replaced another does not know which names its predecessor admitted, so its joiners need new
        # identities. A node recognises that it is a replacement by the suffix in its identity, so a node that replaces
        # the root needs a suffix too.
        is_unchecked = host.name != member_name(host.name) or joiner == host.tree.successor
        if joiner in host.mesh.gone or (joiner == name and is_unchecked):
            reason = f"{joiner!r} may have run before, so it needs a new identity, which a joiner tries by itself"
            raise LinkError(reason, OUTDATED)
        return unheard if holder is None else [*unheard, holder]

    def _check_name(self, name: str, path: str) -> None:
        """Raise `LinkError` if the joiner's `name` implies a tree position other than the one it gets, `path`."""
        host = self._host
        own_path = host.tree.view.path
        if parent(name) not in {"", member_name(host.name)}:
            raise LinkError(f"{name!r} joins through its parent {parent(name)!r}, not {host.name!r}", REFUSED)
        # The first root's name is reserved for the root, unless a root with another name has replaced it.
        is_successor = not parent(own_path) and member_name(host.name) != own_path
        has_successor = is_successor or host.tree.successor_at_root
        if name == own_path.partition(".")[0] and path != name and not has_successor:
            raise LinkError(f"the root {name!r} joins through one of its children, not {host.name!r}", REFUSED)

    def _pass_on_to_parent(self, name: str) -> None:
        """Redirect a joiner that has the same `join` list to this node's parent, if that is up. Raises `LinkError`."""
        host = self._host
        if name == member_name(host.name):
            raise LinkError(f"another {name!r} is running: stop that one, or take a new name", EARLY)
        view = host.tree.view
        above = parent(view.path)
        for peer in host.tree.ancestors:
            if view.near[peer].path == above and host.liveness.silent.get(peer, 0) < SUSPECT_S:
                host.liveness.probe(peer)
                reason = f"{host.name} has the same join list, so {name}{THROUGH_PARENT}{above}"
                raise LinkError(reason, EARLY)

    def _still_expected(self, unheard: list[ProcessId], path: str) -> list[ProcessId]:
        """Return the silent nodes `unheard` that a join at `path` must wait for, as they had no time to report."""
        host = self._host
        if is_within(path, host.tree.view.path):
            return [peer for peer in unheard if host.liveness.silent.get(peer, 0) < SUSPECT_S]
        # Nodes on other branches connect only when the new root tells them to, so measure the wait for them from the
        # new root's first request to join.
        now = host.loop.time()
        first, last = self._root_asks
        if now - last > UNMET_BRANCH_S:
            first = now
        self._root_asks = (first, now)
        return unheard if now - first < (SUSPECT_S if host.unattended.applies else UNMET_BRANCH_S) else []

    def called_by(self, hello: Hello) -> None:
        """Take note of a node that asks for a link or an RPC, before it is accepted or refused."""
        host = self._host
        # A caller that seems connected may have come back after a loss of power, which closes no connection.
        host.liveness.probe(hello.sender)
        if not (hello.addressee or hello.once):
            host.older.asked_by(hello.sender)
        if hello.addressee and hello.sender not in host.tree.view.near:
            # The unknown caller may be a new parent, whose introduction is stuck in a tunnel through the former parent.
            # Probe the former parent to detect that.
            for peer in host.tree.ancestors:
                if member_name(peer) == member_name(hello.sender):
                    host.liveness.probe(peer)
            if hello.knows not in (0, host.mesh.me.incarnation) and member_name(hello.addressee) == host.name:
                host.older.called_by(hello, None)

    def is_parted_from(self, caller: ProcessId) -> bool:
        """Record a query by `caller`. Return whether this is a root that can never exchange messages with that child.

        Only the child through which a root has joined introduces the root to the other children. A child that has
        missed the introduction never talks to the root, but its earlier siblings still forward all messages in both
        directions. So root and child are permanently disconnected when the contact has gone and no such sibling is
        left. A last introduction may still be in transit for `SUSPECT_S`.
        """
        host = self._host
        tree = host.tree
        near = tree.view.near
        has_lost_contact = self._admitted_by and self._admitted_by not in near and self.is_member
        is_unheard_child = (
            caller in self._first_near and caller in tree.children and not host.liveness.has_reported(caller)
        )
        if not (has_lost_contact and is_unheard_child) or parent(tree.view.path):
            return False
        siblings = self._first_near.intersection(tree.children)
        if any(host.liveness.has_reported(each) and host.liveness.silent.get(each, 0) < GRACE_S for each in siblings):
            return False
        now = host.loop.time()
        return now - self._unmet_since.setdefault(caller, now) >= SUSPECT_S

    def _is_in(self) -> bool:
        return self._host.tree.view.phase != "joining"

    @property
    @override
    def has_duplicate_name(self) -> bool:
        return bool(self._host.duplicate_names.conflict)

    def awaited_entry(self) -> str:
        """Describe the event that this node's start waits for, or return an empty string once it is in its tree."""
        host = self._host
        view = host.tree.view
        if not self.lifecycle.begun:
            return host.bootstrap.waiting
        if view.phase != "joining":
            return ""
        if view.contact:
            return f"{view.contact} to admit it"
        awaited = sorted(each for each in view.near if not host.liveness.has_reported(each))
        return f"a first report from {', '.join(awaited)}"

    @override
    def _no_such_member(self, name: ProcessId) -> str:
        return f"{name!r} is not a near node of {self._host.name!r}: evict it at its parent"

    @override
    def _remove(self, identity: ProcessId) -> None:
        host = self._host
        may_be_isolated = identity in host.liveness.silent and host.unattended.applies
        host.perform(inputs.Suspected(identity))
        if may_be_isolated and identity in self.ending_links:
            # The evicted node may be in the larger partition. A queued eviction notice would evict it when the
            # partition heals, whereas a refused connection lets it decide which partition wins.
            if (connection := host.mesh.connection(identity)) is not None:
                connection.drop(LinkError(f"{identity} is silent, and was evicted"))
            host.perform(inputs.LinkDropped(identity, self.ending_links[identity]))

    @override
    def eviction(self) -> EvictedError:
        host = self._host
        why = self.ending or "it was evicted"
        if count := host.departure.sent_count:
            why += f"; the tree may lack any of its {count:,} messages"
        return EvictedError(
            f"{host.name!r} is out of the tree {host.group!r}: {why}; {self._rejoin_advice}", host.departure.losses()
        )

    def advise_if_outdated(self, advice: str) -> None:
        """Set the `advice` to log if the journal proves outdated, instead of the usual instruction for an operator."""
        self._advice_if_outdated = advice

    @property
    def _rejoin_advice(self) -> str:
        host = self._host
        if self._advice_if_outdated and host.tree.view.phase != "gone":
            return self._advice_if_outdated
        step = (
            "start it again"
            if host.storage.recorder is None or self.must_rejoin
            else "remove its journal and start it again"
        )
        is_enough = self._contacts or host.older.is_alone
        return step if is_enough else f"{step}, with the address of one of its children to join"

    @property
    @override
    def counted(self) -> Collection[ProcessId]:
        return self._host.tree.view.near

    @override
    def evicted_s(self, peer: ProcessId) -> float | None:
        return self._host.unattended.evicted_s(peer)

    @override
    def address_of(self, peer: ProcessId) -> Address | None:
        return self._host.mesh.address_of(peer)

    def runs_beside(self, node: BookEntry) -> bool:
        """Return whether the incarnation `node` is a neighbour, and so in this tree. No incarnation is in two trees."""
        host = self._host
        return node.name in host.tree.view.near and host.mesh.book.incarnation(node.name) == node.incarnation

    def _is_orphan(self) -> bool:
        """Return whether this node's nearest f + 1 ancestors are all gone, so that no new node can find it."""
        host = self._host
        view = host.tree.view
        return view.phase == "member" and view.path.count(".") >= host.tree.reach and not host.tree.ancestors

    def ancestors_to_tell(self) -> tuple[tuple[str, str], ...]:
        """Return the ancestors to list in this node's hellos.

        A bus lists none, since it rejoins if it loses them all.
        """
        host = self._host
        return () if host.settings.policy.resolves_split_brain else host.tree.staying_above

    def learn_ancestors(self, hello: Hello) -> None:
        """Store the distant ancestors that are listed in the parent's handshake, or in the contact's during a join."""
        tree = self._host.tree
        view = tree.view
        if hello.sender in tree.ancestors[:1] or (not tree.ancestors and (view.contact or not self.lifecycle.begun)):
            tree.far_ancestors = hello.ancestors[:NAMED_BEYOND]

    def inherit_lists(self, hello: Hello) -> None:
        """Adopt the deployment digest (a hash of `join` addresses) of an ancestor or, at the root, of a child.

        All nodes then share the root's digest.
        """
        host = self._host
        tree = host.tree
        deployment = host.mesh.me.deployment
        is_joining = not (self.lifecycle.begun and self.is_member)
        if is_joining or not parent(tree.view.path) or hello.sender in tree.ancestors:
            deployment.add(hello.deployment)

    @override
    def outdated(self, peer: ProcessId, reason: str) -> None:
        host = self._host
        # A node that is still joining ignores this refusal, and retries under a new identity.
        if self.lifecycle.begun:
            if not (self.is_evicted or self.left) and (losses := host.departure.losses()):
                host.perform(inputs.Noticed(None, losses))
            super().outdated(peer, reason)

    @property
    def is_member(self) -> bool:
        """Whether this node has completed its join, and is a member of its tree."""
        return self._host.tree.view.phase == "member"

    def expelled(self, link: DurableLink) -> None:
        """Handle the claim of the peer of `link` that this node is evicted. If the peer is in a minority, evict it."""
        host = self._host
        if self.left:
            host.departure.note_confirmer(link.peer)  # the peer may close the link before acknowledging the leave
        if host.unattended.outnumbers(link.peer):
            host.perform(inputs.Suspected(link.peer))
        else:
            host.perform(inputs.Expelled(link.peer))

    def is_wanted(self, name: ProcessId) -> bool:
        """Return whether `name` is a neighbour, whose link state must survive while it is disconnected."""
        return name in self._host.tree.view.near

    def ask_to_join(self, contact: ProcessId) -> None:
        """Apply the journal input `AskedToJoin`: start the protocol's join through `contact`."""
        self._host.tree.join(contact)
        self._admitted_by = contact
        self.lifecycle.begin()

    def strand(self, reason: str) -> None:
        """Act on the input `Stranded`: this node is out of its tree, although no node has evicted it."""
        self.ending = reason
        self._host.tree.strand()

    def drop_link(self, peer: ProcessId, code: int) -> None:
        """Apply the journal input `LinkDropped`: end the link to `peer`, with `code` as the reason."""
        del self.ending_links[peer]
        self._host.mesh.drop_link(peer, code)

    def restore(self, state: DynamicHostState) -> None:
        """Restore the node's lifecycle and its closing links from a journal snapshot."""
        self.lifecycle = state.lifecycle
        self.ending_links = state.ending_links

    def note_change(self, event: MembershipChanged) -> None:
        """Take note of a membership event of the process, and log it."""
        host = self._host
        host.mesh.wake()
        self.is_evicted |= host.name in event.evicted
        self.left |= host.name in event.left
        for name in event.evicted if host.has_begun else ():
            host.log(logging.WARNING, f"{name} was evicted")
        has_lost_members = event.evicted or event.left
        if host.has_begun and has_lost_members and self._is_orphan():
            host.log(logging.ERROR, "knows no node above it any more: start it and all below it afresh")

    def end_link_soon(self, peer: ProcessId) -> None:
        """Have the next poll end the link to a node that is no longer a neighbour."""
        host = self._host
        view = host.tree.view
        # Tell the peer whether it was evicted or is just no neighbour now. A peer that has left ignores the close code.
        self.ending_links[peer] = EVICTED if host.tree.is_near(view.path, view.near[peer].path) else PARTED
