"""This module turns `peers` into a `join` list for the overlays and LoCaMu, whose members can enter only by joining."""

from collections.abc import Collection
from dataclasses import replace

from causalcast.model import InvalidNameError, ProcessId
from causalcast.protocols import Stack
from causalcast.protocols.locamu.process import TreeStack
from causalcast.protocols.locamu.shape import parent
from causalcast.runtime.hosts.settings import Settings
from causalcast.runtime.limits import GRACE_S


def with_contacts_from_peers(settings: Settings, stack: Stack) -> Settings:
    """Return `settings` with a `join` list in place of `peers`, if the protocol needs that. Raises `InvalidNameError`.

    A member of an overlay asks all its peers. A LoCaMu node asks its parent, and the root asks its children. A bus on
    LoCaMu asks all its peers, the smallest name first, since the smallest name may not be the root.
    """
    if not settings.peers or not (stack.dynamic and (stack.session_links or isinstance(stack, TreeStack))):
        return settings
    names = [*settings.peers]
    if isinstance(stack, TreeStack) and settings.policy.skips_unreachable:
        names.sort()
        if names[0] < settings.name:
            # Wait for the root of the LoCaMu tree only at the first start, where programs rely on that wait. A bus that
            # rejoins after an eviction does not wait.
            wait_s = GRACE_S if settings.rejoin_hints is None else 0.0
            settings = replace(settings, first_peer=settings.peers[names[0]], parent=names[0], root_wait_s=wait_s)
        else:
            settings = replace(settings, first_peer=settings.listed_at or settings.own_address)
    elif isinstance(stack, TreeStack):
        parents = _parents({settings.name, *names})
        above = parents[settings.name]
        settings = replace(settings, is_root=not above, parent=above)
        names = [above] if above else [name for name in names if parents[name] == settings.name]
    return replace(settings, peers={}, contacts=tuple(settings.peers[name] for name in names), knows_peers=True)


def listed_addresses(settings: Settings) -> list[str]:
    """Return the addresses in `join` or `peers` that identify a member's deployment, see `protocols.deployments`.

    A single peer is ignored, since the two members of a group list only each other, and so share no address.
    """
    peers = settings.peers.values() if len(settings.peers) > 1 else ()
    return [str(address) for address in (*settings.contacts, *peers)]


def _parents(names: Collection[ProcessId]) -> dict[ProcessId, ProcessId]:
    """Return each LoCaMu node's parent.

    Of the names without a dot, the smallest is the root and the parent of the rest.
    """
    tops = sorted(name for name in names if not parent(name))
    for name in sorted(names):
        if parent(name) and (parent(name) not in names or parent(name) in tops[1:]):
            raise InvalidNameError(
                f"on a tree, {name!r} is a path, so `peers` needs its parent {parent(name)!r} and only one root: "
                "list the parent, or take names without dots"
            )
    return {name: parent(name) or ("" if name == tops[0] else tops[0]) for name in names}
