"""Processes of `tcb-dynamic` with an application that holds topics, as a stack for worlds and the explorer.

A `Holder` does what a host does to hold and drop, with messages in place of RPCs. `Subscribe` holds, `Unsubscribe`
drops, and a `Broadcast` with a topic is a multicast: to the holders, or to the members that "@a,b" names. The world
sees every dot as delivered, and so judges order, tags and stability through all topics. What only a holder can know
it checks itself, and raises `BrokenError`.
"""

import pickle
import re
from dataclasses import fields

import msgspec

from causalcast.model import Delivered, Dropped, Held, Message, Skipped, Stable, TopicError, Voided
from causalcast.protocols import Stack, WireMessage, stack
from causalcast.protocols.tcb.multicast.holders import COMING, GOING, HOLDING, NONE
from causalcast.protocols.tcb.multicast.layer import decode_cut
from tests.protocols import internals

REAL = stack("tcb-dynamic")
encode = msgspec.msgpack.encode


class BrokenError(AssertionError):
    """A promise is."""


class Ask(WireMessage, frozen=True, array_like=True, tag=250):
    topic: str
    attempt: int
    needed: tuple[tuple[str, int], ...]


class Give(WireMessage, frozen=True, array_like=True, tag=251):
    attempt: int
    cut: bytes | None = None
    applied: tuple[str, ...] = ()
    void: tuple[str, ...] = ()


class Verdict(WireMessage, frozen=True, array_like=True, tag=252):
    """For the check of agreement only: the sender takes this message for void."""

    message: str


class Shown(Delivered, frozen=True):
    """What the world sees of any message."""

    real: Delivered | Skipped | Voided | None = None


class Holder:
    """A process, its host and its application."""

    def __init__(self, port, roster):
        self.port, self.name = port, port.name
        self.process = REAL.process(self, roster)
        self.applied, self.void, self.skipped = {}, {}, {}
        """By topic, the names of messages; by "+" and the topic, those of a state that `Held` will bring."""
        self.verdicts, self.ever, self.sent = (), (), 0
        self.rests = False
        """It was refused, and asks again only when something has happened."""
        self.attempt, self.fetch, self.given, self.asks = 0, None, None, {}

    def preset(self, holders):
        self.multicast.install_roles({topic: dict.fromkeys(names, HOLDING) for topic, names in holders.items()})
        self.ever = tuple(topic for topic, names in holders.items() if self.name in names)
        internals.hold_from_the_start(self.multicast, self.ever)
        self.applied, self.void = dict.fromkeys(self.ever, ()), dict.fromkeys(self.ever, ())

    def __getstate__(self):
        # The explorer compares states by it, and a pickle would tell equal strings apart.
        return self.process.snapshot(), repr(self.own())

    def own(self):
        return {key: value for key, value in vars(self).items() if key not in ("port", "process")}

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        return getattr(self.process, name)

    @property
    def multicast(self):
        return self.process.membership.multicast

    # ------------------------------------------------------------------ the port of the real process

    def send(self, destinations, message):
        self.port.send(destinations, message)

    def deliver(self, message):
        self.announce(Delivered(message))

    def stable(self, tag, topic=""):
        self.announce(Stable(tag, topic))

    def announce(self, event):
        if type(event) is Voided:
            self.send(self.process.membership.members.present(), Verdict(name_of(event.tag)))
        if isinstance(event, Delivered | Skipped | Voided):
            tag = event.message.tag if isinstance(event, Delivered) else event.tag
            event = Shown(Message(name_of(tag).encode(), tag), real=event)
        self.port.announce(event)

    def set_timer(self, delay_ns, timer):
        self.port.set_timer(delay_ns, timer)

    def cancel_timer(self, timer):
        self.port.cancel_timer(timer)

    def retire(self):
        self.port.retire()

    # ------------------------------------------------------------------ the application

    def broadcast(self, _, topic=""):
        multicast, name = self.multicast, f"{self.name}/{self.sent + 1}"
        to = tuple(topic[1:].split(",")) if topic[:1] == "@" else ()
        is_mine = topic and multicast.is_mine(topic, to)
        payload = " ".join((f"<{topic}>", *(self.applied.get(topic, ()) if is_mine else ()))).encode()
        tag = multicast.send(payload, topic, to) if topic else self.process.broadcast(payload)
        self.sent += 1
        self.ever = with_one(self.ever, topic)
        note(self.applied if is_mine else self.skipped, topic, name)
        return tag

    def take(self, event):
        event = event.real if type(event) is Shown else event
        self.process.take(event)
        match event:
            case Delivered(Message(payload, tag, topic)) if topic:
                if not {*payload.decode().split()[1:]} <= {*self.applied.get(topic, ())}:
                    raise BrokenError(f"an effect without its cause: {name_of(tag)}")
                if name_of(tag) in self.applied.get(topic, ()):
                    raise BrokenError(f"applied twice: {name_of(tag)}")
                note(self.applied, topic, name_of(tag))
            case Skipped(tag, topic):
                note(self.skipped, topic, name_of(tag))
            case Voided(tag, topic):
                note(self.void, topic, name_of(tag))
            case Held(topic):
                self.applied[topic], self.void[topic] = self.applied.pop(f"+{topic}"), self.void.pop(f"+{topic}")
            case Dropped(topic):
                del self.applied[topic], self.void[topic]
        self.check()
        self.advance()

    def check(self):
        for topic, applied in self.applied.items():
            if wrong := {*applied} & {*self.verdicts}:
                raise BrokenError(f"applied here, and void elsewhere: {min(wrong)}")
            if missing := {*self.skipped.get(topic, ())} - {*applied, *self.void.get(topic, ())}:
                raise BrokenError(f"missing in a held topic: {min(missing)}")

    # ------------------------------------------------------------------ the host

    def subscribe(self, topic):
        self.process.membership.members.check_member()
        if self.multicast.holders.role(topic) != NONE or topic in self.multicast.held:
            raise TopicError("it is held")
        self.ever = with_one(self.ever, topic)
        self.hold(topic)
        self.advance()

    def hold(self, topic):
        was_held = topic in self.multicast.holders.roles
        self.multicast.hold(topic)
        if self.multicast.holders.role(topic) == HOLDING:
            # What came before a topic begins anew is lost with its holders.
            ordering = self.process.ordering
            counts = ordering.ledger.delivered | {name: end.count for name, end in ordering.ledger.history.ends.items()}
            before = (f"{name}/{number + 1}" for name, count in counts.items() for number in range(count))
            self.applied[f"+{topic}"], self.void[f"+{topic}"] = (), tuple(sorted(before)) if was_held else ()

    def unsubscribe(self, topic):
        self.process.membership.members.check_member()
        holders = self.multicast.holders
        if holders.role(topic) != HOLDING or topic not in self.multicast.held or not holders.heirs(topic):
            raise TopicError("it cannot be dropped")
        self.multicast.go(topic)
        self.advance()

    def receive(self, sender, message):
        for topic in () if type(message) in (Ask, Give) else markers(encode(message)):
            if topic not in self.ever and self.name not in topic[1:].split(","):
                raise BrokenError(f"a payload of {topic} at a member that never held it")
        match message:
            case Verdict(name):
                if self.process.membership.members.listens_to(sender) and self.process.membership.members.is_member:
                    self.verdicts = with_one(self.verdicts, name)
                    self.check()
            case Ask():
                if message.attempt > self.asks.get(sender, Ask("", 0, ())).attempt:
                    self.asks[sender] = message
            case Give():
                self.given = message if self.fetch and message.attempt == self.attempt else self.given
            case _:
                self.process.receive(sender, message)
                self.rests = False
        self.advance()

    def suspect(self, peer):
        self.process.suspect(peer)
        self.rests = False
        self.advance()

    def timer(self, timer):
        self.process.timer(timer)
        self.advance()

    def advance(self):
        multicast, holders = self.multicast, self.multicast.holders
        if not self.process.membership.members.is_member:
            return
        self.go_on_fetching()
        for topic in sorted(holders.roles):
            if holders.role(topic) == GOING and not holders.heirs(topic):
                multicast.stay(topic)
            elif holders.is_handed_over(topic):
                multicast.drop(topic)
            elif not self.fetch and holders.is_orphaned(topic):
                self.hold(topic)
            elif not self.fetch and not self.rests and holders.role(topic) == COMING:
                self.ask(topic)
        for name, ask in sorted(self.asks.items()):
            self.give(name, ask)

    def ask(self, topic):
        multicast = self.multicast
        if givers := [name for name in multicast.holders.of(topic) if multicast.may_copy_from(topic, name)]:
            self.attempt += 1
            self.fetch = givers[self.attempt % len(givers)]
            multicast.pause(topic)
            self.send([self.fetch], Ask(topic, self.attempt, tuple(multicast.passed_on().items())))

    def go_on_fetching(self):
        multicast, topic, given = self.multicast, self.multicast.paused, self.given
        if not self.fetch:
            return
        if not multicast.may_copy_from(topic, self.fetch) or (given and given.cut is None):
            multicast.pause("")
            self.rests = multicast.may_copy_from(topic, self.fetch)
        elif given and multicast.has_delivered(cut := decode_cut(given.cut)):
            self.applied[f"+{topic}"], self.void[f"+{topic}"] = given.applied, given.void
            multicast.install(cut)
        else:
            return
        self.fetch = self.given = None

    def give(self, name, ask):
        multicast, topic = self.multicast, ask.topic
        if topic in multicast.held and multicast.has_taken(dict(ask.needed)):
            self.send([name], Give(ask.attempt, encode(multicast.cut(topic)), self.applied[topic], self.void[topic]))
        elif multicast.holders.role(topic) < HOLDING or (multicast.paused and name < self.name):
            self.send([name], Give(ask.attempt))
        elif name not in self.process.membership.members.gone:
            return
        del self.asks[name]

    def snapshot(self):
        return pickle.dumps((self.process.snapshot(), self.own()))


def name_of(tag):
    return f"{tag.origin}/{tag.counter}"


def with_one(names, name):
    return tuple(sorted({*names, name}))


def note(table, topic, name):
    table[topic] = with_one(table.get(topic, ()), name)


def markers(data):
    return [topic.decode() for topic in re.findall(rb"<([a-z@][a-z0-9,]+)>", data)]


def stack_with(**holders):
    """The stack, where these members hold these topics from the start: `stack_with(eu="p0 p1")`."""

    class HoldingStack(Stack):
        def process(self, port, roster):
            holder = Holder(port, roster)
            if holders and len(roster) > 1:
                holder.preset({topic: names.split() for topic, names in holders.items()})
            return holder

        def recover(self, port, roster, snapshot):
            holder = Holder(port, roster)
            inner, own = pickle.loads(snapshot)
            vars(holder).update(own)
            holder.process.restore(inner)
            return holder

    return HoldingStack(**{each.name: getattr(REAL, each.name) for each in fields(REAL)})


STACK = stack_with()
