"""The private state of protocols and of the simulator that tests look at. A rename there needs a change only here."""

from causalcast.protocols.overlay.safelinks import SafeLinks
from causalcast.protocols.tcb.multicast.layer import Multicast
from causalcast.protocols.tcb.ordering import TCBOrdering
from causalcast.protocols.vcube.recovery.agenda import Agenda
from causalcast.protocols.vcube.recovery.catch_up import CatchUp
from causalcast.protocols.vcube.recovery.heirs import Heirs

PASS_CONTROL_MESSAGE = SafeLinks._along
OPEN_HEADER = Multicast._open

# Private methods that a test replaces. Each is an owner and a name, as in `monkeypatch.setattr(*CHECK_DIGEST, new)`.
PASSING_OF_CONTROL_MESSAGES = SafeLinks, "_along"
CHECK_DIGEST = TCBOrdering, "_has_right_digest"
CHECK_EARLIER_CLAIMS = TCBOrdering, "_keeps_word"
TELL_OF_SUBSCRIPTION = CatchUp, "tell"
LOOK_FOR_LOST = CatchUp, "look_for_lost"
HAND_OVER_PUBLICATION = Heirs, "hand"


# ---------------------------------------------------------------------- orderings


def lane_width(tcb):
    return tcb._lanes.width


def deliveries(tcb):
    return tcb._deliveries


def delivered_counts(tcb):
    return list(tcb._delivered)


def pending_counts(tcb):
    return list(tcb._pending)


def waiting_phantoms(ordering):
    return dict(ordering._phantoms)


def unstable_and_queued(vv):
    return vv._unstable, vv._queue


# ---------------------------------------------------------------------- overlays


def make_safe(dissemination, peer, *, lazy):
    """Make the links to and from `peer` safe without an exchange."""
    dissemination._at_once(peer)
    dissemination._safe[peer] = None
    if lazy:
        dissemination._lazy[peer] = None


def make_eager(dissemination, peer):
    """Put the link to `peer` into the tree, as a first copy from there does."""
    del dissemination._lazy[peer]


def all_kept(dissemination):
    """The messages that a process can send again, and the counts before them."""
    return dissemination._ledger.lacking(())


def leading_message(dissemination):
    return dissemination._pruning.leader


def incoming_arcs(membership):
    return membership._theirs


def ended_processes(simulator):
    return set() if simulator.sessions is None else simulator.sessions._gone


# ---------------------------------------------------------------------- hypercubes


def recent_messages(dissemination, slot):
    return dissemination._recent[slot]


def served_by(srpt, broker):
    return srpt._served_by(broker)


def subscribers(vcube_ps, topic):
    return vcube_ps.table.topics[topic].view


# ---------------------------------------------------------------------- the default stack


def hold_from_the_start(multicast, topics):
    multicast.held.update(topics)
    multicast._passed.update(topics)


def asker_and_members(wants):
    return wants._members.name, wants._present()


def intercept_sends(world, carry):
    """Have `carry(sender, destinations, message)` get all that is sent; return what would have got it."""
    for port in world.ports.values():
        port._carry = carry
    return world._carry


def forget_agenda(vcube_ps):
    """Have the next period look at every topic."""
    vcube_ps.table.agenda = Agenda()


def port_of(layer):
    return layer._port


def parts_of(process):
    """Return the objects of protocol classes that a chain of attributes leads to from `process`."""
    parts = [process]
    for part in parts:
        slots = (slot for base in type(part).__mro__ for slot in getattr(base, "__slots__", ()))
        for name in (*slots, *getattr(part, "__dict__", ())):
            value = getattr(part, name, None)
            is_ours = type(value).__module__.startswith("causalcast.protocols")
            if is_ours and not any(value is each for each in parts):
                parts.append(value)
    return parts
