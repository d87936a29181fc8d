"""This program plants faults in the product, one in each run, and prints what the oracle finds of each."""

import json
from unittest.mock import patch

from causalcast import Gap, MembershipChanged, Message
from causalcast.protocols.overlay.history.ledger import Ledger
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.hosts.fixed.liveness import FixedLiveness
from causalcast.runtime.hosts.overlay.host import OverlayHost
from causalcast.runtime.hosts.roles.liveness import Liveness
from chaos.forking import run_forked
from chaos.groups.plan import Fault, Plan
from chaos.groups.run import shrink, simulate
from chaos.groups.state import StateKeeper

NAMES = ("m0", "m1", "m2")
OVERLAY = Plan(1, "pc", NAMES, seeds=NAMES[:1])
KILL = Fault("kill", 8, 40, ("m2",))
CUBE = Plan(1, "vcube-ps", NAMES, (Fault("reset", 5, 1, ("m0",)), KILL, Fault("stuck", 9, 1, ("m1",))), NAMES)
WITH_STATE = Plan(1, "pc", NAMES, (Fault("partition", 5, 60, ("m2",)),), (), NAMES[:1], kept_messages=4, has_state=True)
NEW_SEED = Plan(1, "pc", NAMES, (Fault("partition", 6, 20, ("m0",)), Fault("kill", 8, 1, ("m0",))), seeds=NAMES[:1])
TREE = Plan(1, "locamu", ("r", "r.1"), keeps_topics=True)
callbacks = StateKeeper.callbacks.fget
deliver = BaseHost.deliver
held = {}


def deliver_twice(host, message):
    for _ in range(2 if message.tag.counter == 3 else 1):
        deliver(host, message)


def drop(host, message):
    if message.tag.counter != 3:
        deliver(host, message)


def report_a_gap_too(host, message):
    deliver(host, message)
    if message.tag.counter == 3:
        host.announce(MembershipChanged(missed=(Gap(message.tag.origin, 3, 3),)))


def swap(host, message):
    if message.tag.counter == 3:
        held[host.name, message.tag.origin] = message
        return
    deliver(host, message)
    if late := held.pop((host.name, message.tag.origin), None):
        deliver(host, late)


def delay_a_topic(host, message):
    waiting = held.setdefault(host.name, [])
    waiting.append(message)
    if message.topic == "b":
        for each in (waiting.pop(), *held.pop(host.name)):
            deliver(host, each)


def emptying_rows(keeper):
    return callbacks(keeper) | {"merge": lambda *_: b""}


def call_all_up():
    patch.object(Liveness, "is_connected", lambda *_: True).start()
    patch.object(FixedLiveness, "suspects", {}).start()


PLANTED = {
    "nothing": (OVERLAY, lambda: None),
    "twice": (OVERLAY, patch.object(OverlayHost, "deliver", deliver_twice).start),
    "lost": (OVERLAY, patch.object(OverlayHost, "deliver", drop).start),
    "false gap": (OVERLAY, patch.object(OverlayHost, "deliver", report_a_gap_too).start),
    "order": (OVERLAY, patch.object(OverlayHost, "deliver", swap).start),
    "order of topics": (TREE, patch.object(BaseHost, "deliver", delay_a_topic).start),
    "id": (NEW_SEED, patch.object(Message, "id", property(lambda message: str(message.tag.dot))).start),
    "memory": (OVERLAY, patch.object(Ledger, "age", lambda *_: False).start),
    "state": (WITH_STATE, patch.object(StateKeeper, "callbacks", property(emptying_rows)).start),
    "status": (CUBE, call_all_up),
}


def run(name):
    plan, plant = PLANTED[name]
    plant()
    return name, sorted(simulate(plan).kinds)


if __name__ == "__main__":
    found = dict(run_forked(PLANTED, run, 1, lambda name, why: (name, [why])))
    call_all_up()
    small = shrink(simulate(CUBE), "status", 1).plan
    print(json.dumps({"found": found, "faults": [fault.kind for fault in small.faults], "names": small.names}))
