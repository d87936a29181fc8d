"""A `Policy` holds the rules in which the member of a `Bus` differs from the member of a `Group`.

A group protects its state. In doubt it waits, and an operator decides. A bus has no state and no operator, and a wrong
decision costs it only a gap, so it decides by itself. `protocols.unattended` has the reasoning.

The policy is fixed when a member is opened, and the parts of its host read it from `Settings.policy`. Each field names
one rule, so that a search for the field finds all places that apply the rule.
"""

from dataclasses import dataclass

from causalcast.runtime.limits import BUS_BACKLOG_BYTES, BUS_START_S, BUS_WELCOME_S, JOIN_S, WELCOME_S


@dataclass(frozen=True, kw_only=True, slots=True)
class Policy:
    """The rules in which a `Bus` and a `Group` member differ. Only a bus's values and a group's values are tested."""

    skips_unreachable: bool
    """Whether the member bootstraps or joins although some addresses of its `join` list do not answer."""
    retries_join: bool
    """Whether a join that the contact does not complete in time is tried again, instead of raising `JoinError`."""
    evicts_without_quorum: bool
    """Whether a minority evicts unreachable members too, provided that no member has a journal or a state."""
    resolves_split_brain: bool
    """Whether the member seeks and merges with other groups of its deployment, and replaces a lost tree root."""
    drops_when_alone: bool
    """Whether a member of an overlay without neighbours drops its oldest messages, instead of blocking the sender."""
    bypasses_unconnected: bool
    """Whether VCube-PS routes messages around a disconnected member before the failure detector suspects it."""
    flushes_before_close: bool
    """Whether the application waits for acknowledgements before it closes, and reports possible losses itself."""
    reads_envelopes: bool
    """Whether the application gets batches of messages as they were sent, and unpacks and filters them itself."""
    has_operator: bool
    """Whether errors and log lines may advise a manual step, such as an eviction."""
    discovery_round_s: float
    """On TCB: how long a starting member waits for the answers of its seeds in one round."""
    welcome_s: float
    """On TCB: how long a joiner waits for a majority to admit it, before it continues without them."""
    backlog_memory_bytes: int
    """On TCB: how many bytes of the backlog for unreachable members stay in memory. The rest goes to a file."""


def group_policy() -> Policy:
    """Return the policy of a member that `causalcast.open` makes."""
    return Policy(
        skips_unreachable=False,
        retries_join=False,
        evicts_without_quorum=False,
        resolves_split_brain=False,
        drops_when_alone=False,
        bypasses_unconnected=False,
        flushes_before_close=False,
        reads_envelopes=False,
        has_operator=True,
        # A round of queries to the seeds is long, to allow for DNS: only a resolver can be slower than a dial and a
        # handshake.
        discovery_round_s=3 * JOIN_S,
        welcome_s=WELCOME_S,
        backlog_memory_bytes=0,
    )


def bus_policy() -> Policy:
    """Return the policy of the member of a `Bus`."""
    return Policy(
        skips_unreachable=True,
        retries_join=True,
        evicts_without_quorum=True,
        resolves_split_brain=True,
        drops_when_alone=True,
        bypasses_unconnected=True,
        flushes_before_close=True,
        reads_envelopes=True,
        has_operator=False,
        discovery_round_s=BUS_START_S,
        welcome_s=BUS_WELCOME_S,
        # Keep more bytes in memory than the limit of the backlog for unreachable members, since other members keep
        # sending until they reach their own limits.
        backlog_memory_bytes=2 * BUS_BACKLOG_BYTES,
    )
