"""What `Cluster.settle` waits for on all stacks but `tcb-dynamic`. Their members need not have a link to each other."""

from collections.abc import Sequence

from causalcast.protocols.overlay.safelinks import SafeLinks
from causalcast.runtime import Group
from causalcast.runtime.hosts.durable.host import DurableHost


def unrest_among_few(group: Group, reachable: Sequence[Group]) -> str:
    """Return one reason why `group` has not settled with the running members that it can reach, or nothing."""
    host = group._running
    status = group.status()
    name = group.identity
    near = {each.identity for each in reachable}
    for link in status.links:
        if link.peer in near and (link.unacknowledged or not link.connected):
            return f"{name} has not finished synchronizing with {link.peer}. {status.conflict}".strip()
        if link.peer not in near and link.peer not in status.silent and _waits_for_suspicion(group, link.peer):
            return f"{name} has not yet detected that {link.peer} is unreachable"
    if status.pending:
        return f"messages at {name} wait for their causes"
    if isinstance(host, DurableHost) or (counts := _counts(group)) is None:
        return ""
    differing = next((each.identity for each in reachable if _counts(each) != counts), "")
    return f"{name} and {differing} have different messages" if differing else ""


def _waits_for_suspicion(group: Group, peer: str) -> bool:
    """Return whether messages may be held up until `group` suspects `peer`, which is away."""
    host = group._running
    if not isinstance(host, DurableHost) or not group._stack.relies_on_detection:
        return False
    link = host.mesh.links[peer]
    # The links of a tree rest: it notices nothing, and needs to notice nothing, until it has something to send.
    return not link.departed and (bool(link.unacknowledged) or not group._stack.dynamic)


def _counts(group: Group) -> dict[str, int] | None:
    """Return how many messages of each origin a member of an overlay has, if its protocol counts them."""
    layer = getattr(group._running.process, "dissemination", None)
    return layer.counts() if isinstance(layer, SafeLinks) else None
