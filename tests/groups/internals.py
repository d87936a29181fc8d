"""This program plants faults in private parts of the bus, one in each run, and prints what the oracle finds of each."""

import asyncio
import json
from collections.abc import Callable
from typing import NamedTuple
from unittest.mock import patch

from msgspec.structs import replace

from causalcast import Bus, CallError, LastHolderError, Request
from causalcast.protocols.handover import Attempts, Offer
from causalcast.runtime.bus.fence import Fence
from causalcast.runtime.bus.history import History
from causalcast.runtime.bus.services import caller
from causalcast.runtime.bus.services.direct import DirectPath
from causalcast.runtime.bus.subscription import Subscription
from causalcast.runtime.bus.suspects import Suspects
from causalcast.runtime.bus.topics import TopicTable
from causalcast.runtime.hosts.durable.storage import JournalStorage
from causalcast.runtime.hosts.locamu.bootstrap import NO_ROOT
from causalcast.runtime.hosts.locamu.succession import Succession
from chaos.buses.plan import KEPT_PLANS, draw
from chaos.buses.run import simulate
from chaos.forking import run_forked
from chaos.groups.plan import Fault, Plan, named

NAMES = ("m0", "m1", "m2")
HEALTHY = Plan(2, "tcb-dynamic", NAMES, (Fault("burst", 9, 0, ("m0",), count=9),), seeds=NAMES)


def with_faults(*faults):
    return Plan(HEALTHY.seed, HEALTHY.stack, NAMES, faults, seeds=NAMES)


def bursts(at):
    return (Fault("burst", at, 0, (name,), count=4) for name in NAMES)


LONG_CUT = with_faults(Fault("partition", 9, 75, ("m2",)), *bursts(20))
TREE_DEPLOY = Plan(4, "locamu", NAMES, (Fault("rolling", 12, 20, NAMES, count=1),), seeds=NAMES, one_name=True)
CLOSE_IN_A_CUT = with_faults(
    *bursts(5), Fault("partition", 9, 40, ("m2",)), *bursts(20), Fault("stop", 30, 30, ("m2",))
)
DEPLOY_IN_A_CUT = with_faults(Fault("partition", 20, 45, ("m2",)), *bursts(25), Fault("stop", 40, 25, ("m0", "m1")))
RESTART_IN_A_CUT = with_faults(Fault("partition", 20, 35, ("m2",)), Fault("stop", 35, 1, ("m1",)))
RESTART = with_faults(*bursts(5), Fault("stop", 9, 1, ("m2",)), *bursts(20))
CHANGING_SIDES = draw(100_005)
SUBSCRIBER_RESTARTS = Plan(
    3,
    "vcube-ps",
    NAMES,
    (
        Fault("partition", 20, 13, ("m1",)),
        Fault("burst", 22, 0, ("m0",), count=3),
        Fault("kill", 33, 1, ("m2",)),
        Fault("partition", 33, 30, ("m1", "m2")),
    ),
    has_peers=True,
)
CONSUMER_IS_KILLED = replace(
    with_faults(
        Fault("slow-archive", 20, 20, ("m2",)),
        Fault("burst", 25, 0, ("m0",), count=40),
        Fault("kill", 25.5, 1, ("m2",)),
    ),
    journals=("m2",),
)
(SHORT_OUTAGE,) = named(str(KEPT_PLANS / "two_buses_rejoin_while_a_third_is_briefly_cut_off.json"))
WRONG_CLOCK = Fault("offset-clock", 0, 0, ("m0",), count=-600)

SERVING = replace(with_faults(Fault("burst", 60, 0, ("m0",), count=9)), has_services=True)
NOBODY_SERVES = replace(SERVING, seed=89)
SERVING_IN_A_CUT = replace(with_faults(Fault("partition", 20, 20, ("m2",))), has_services=True)
SERVING_BESIDE_A_BROKEN_LINK = replace(
    with_faults(*(Fault("one-way", at, 6, ("m2", "m1")) for at in range(20, 120, 10))), has_services=True
)

withdraw = Offer.withdraw
is_due = DirectPath._is_due
hand_out = TopicTable.hand_out
publish = Bus.publish
close = Bus.close
handed_out = {}


class Planted(NamedTuple):
    kind: str
    plan: Plan
    plant: Callable


def in_place_of(owner, name, function):
    return patch.object(owner, name, function).start


def changing_spans(change):
    return in_place_of(TopicTable, "hand_out", lambda table, topic, span: hand_out(table, topic, change(span)))


def hand_out_with_a_gap(table, topic, span):
    hand_out(table, topic, span)
    if len(span) > 1:
        table.announce_gap("", "for no reason")


def hand_out_all_again(table, topic, span):
    """A new table is first given all that any other has had."""
    tables, messages = handed_out.setdefault(topic.name, (set(), {}))
    if span and table not in tables:
        tables.add(table)
        hand_out(table, topic, [each for payload, each in messages.items() if payload != span[0].payload])
    messages.update({each.payload: each for each in span})
    hand_out(table, topic, span)


async def publish_and_evict(bus, topic, payload):
    await publish(bus, topic, payload)
    if payload == b"m0#1 8\n":
        bus._group.evict("m2.example.com")


def fence_everything(fence):
    """An eviction fences all that is older, whoever has sent it."""
    fence._merge_into_fence(fence._previous, {})


def forgo_floor(fence, *_, **__):
    fence.forgo_floor()


async def never_join_again(*_):
    await asyncio.Future()


async def close_with_an_error(bus, timeout=None):
    await close(bus, timeout)
    if timeout is None:
        raise LastHolderError("for no reason")


async def close_with_a_warning(bus, timeout=None):
    bus._warn("closes although its messages may be lost")
    await close(bus, timeout)


async def close_late(bus, timeout=None):
    await asyncio.sleep(5 if timeout is None else 0)
    await close(bus, timeout)


async def close_in_silence(bus, timeout=None):
    with patch("logging.Logger.warning"):
        await close(bus, 0 if timeout is None else timeout)


def withdraw_as_unread(offer):
    withdraw(offer)
    return {}


def raise_call_error(*_):
    raise CallError("for no reason", delivered=False)


def overtaking(is_request):
    """Return a rule by which the direct requests, or the replies, do not wait for their causes."""
    return lambda path, sender, parcel: (parcel.frames[0].timeout > 0) == is_request or is_due(path, sender, parcel)


BUS_FAULTS = {
    "a withdrawal forgets what was read": Planted(
        "read twice", SERVING, in_place_of(Offer, "withdraw", withdraw_as_unread)
    ),
    "a timeout is a CallError": Planted(
        "false call error", SERVING_IN_A_CUT, in_place_of(caller.Caller, "_raise", raise_call_error)
    ),
    "a failure is a reply": Planted(
        "wrong answer", SERVING, in_place_of(Request, "fail", lambda request, text: request.reply(text.encode()))
    ),
    "no handover": Planted("request fails", SERVING, in_place_of(Attempts, "unread", lambda *_: [])),
    "a caller waits for offers until its timeout": Planted(
        "slow call error", NOBODY_SERVES, in_place_of(caller, "ANSWER_S", 1000)
    ),
    "no offer is heard": Planted(
        "no service", SERVING_IN_A_CUT, in_place_of(caller.Caller, "receive", lambda *_: None)
    ),
    "a request overtakes its cause": Planted(
        "request first", SERVING_BESIDE_A_BROKEN_LINK, in_place_of(DirectPath, "_is_due", overtaking(is_request=True))
    ),
    "a reply overtakes its cause": Planted(
        "reply first", SERVING_BESIDE_A_BROKEN_LINK, in_place_of(DirectPath, "_is_due", overtaking(is_request=False))
    ),
    "no notice of lost publications": Planted(
        "answer first", LONG_CUT, in_place_of(History, "lost_topics", lambda *_: set())
    ),
    "no gap at all": Planted("lost", LONG_CUT, in_place_of(Subscription, "_put_gap", lambda *_: None)),
    "no fence at an eviction": Planted(
        "order", CHANGING_SIDES, in_place_of(Fence, "member_was_evicted", lambda _: None)
    ),
    "no floor at a start": Planted("old message", SUBSCRIBER_RESTARTS, in_place_of(Fence, "learn", forgo_floor)),
    "a fence for unrelated messages": Planted(
        "majority", SHORT_OUTAGE, in_place_of(Fence, "member_was_evicted", fence_everything)
    ),
    "a gap beside a wrong clock": Planted(
        "needless gap", with_faults(WRONG_CLOCK, *bursts(9)), in_place_of(TopicTable, "hand_out", hand_out_with_a_gap)
    ),
    "old messages beside a wrong clock": Planted(
        "old message",
        with_faults(WRONG_CLOCK, *RESTART.faults),
        in_place_of(TopicTable, "hand_out", hand_out_all_again),
    ),
    "no position in a batch": Planted(
        "journal repeats", CONSUMER_IS_KILLED, in_place_of(JournalStorage, "advance", lambda *_: None)
    ),
    "no open batch in a journal": Planted(
        "journal loses", CONSUMER_IS_KILLED, in_place_of(JournalStorage, "stored_batches", lambda _: [])
    ),
    "no gap for a deploy behind a partition": Planted(
        "silent deploy", DEPLOY_IN_A_CUT, in_place_of(Suspects, "is_lost", lambda *_: False)
    ),
    "a gap for each successor": Planted(
        "needless gap", RESTART_IN_A_CUT, in_place_of(Suspects, "is_lost", lambda *_: True)
    ),
    "a span in reverse": Planted("order", HEALTHY, changing_spans(lambda span: span[::-1])),
    "a message twice": Planted("twice", HEALTHY, changing_spans(lambda span: span + span[1:2])),
    "a gap without a loss": Planted("needless gap", HEALTHY, in_place_of(TopicTable, "hand_out", hand_out_with_a_gap)),
    "a span is cut short": Planted("majority", HEALTHY, changing_spans(lambda span: span[:1])),
    "an eviction without a reason": Planted("evicted", HEALTHY, in_place_of(Bus, "publish", publish_and_evict)),
    "old messages": Planted("old message", RESTART, in_place_of(TopicTable, "hand_out", hand_out_all_again)),
    "a bus never joins again": Planted("apart", LONG_CUT, in_place_of(Bus, "_join_again", never_join_again)),
    "a deploy founds a new tree": Planted(
        "evicted", TREE_DEPLOY, in_place_of(Succession, "state_of_root", lambda _: NO_ROOT)
    ),
    "close always raises": Planted("false error", HEALTHY, in_place_of(Bus, "close", close_with_an_error)),
    "close always warns": Planted("false warning", HEALTHY, in_place_of(Bus, "close", close_with_a_warning)),
    "close always waits": Planted("needless wait", RESTART, in_place_of(Bus, "close", close_late)),
    "close never raises": Planted("false success", CLOSE_IN_A_CUT, in_place_of(Bus, "close", close_in_silence)),
    "close hides a loss": Planted("silent close", CLOSE_IN_A_CUT, in_place_of(Bus, "close", close_in_silence)),
}


def run(name):
    BUS_FAULTS[name].plant()
    return name, sorted(simulate(BUS_FAULTS[name].plan).kinds)


if __name__ == "__main__":
    print(json.dumps(dict(run_forked(BUS_FAULTS, run, 1, lambda name, why: (name, [why])))))
