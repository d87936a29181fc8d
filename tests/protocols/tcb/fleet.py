"""Machines that run `tcb-dynamic` and its judge of forks, under random rollbacks, clones and evictions.

A `Machine` does what a host with a journal does, without sockets: it numbers the frames of each link, compares
histories when something is amiss, and gives way by joining anew. It decides only by what the protocol tells it. Whole
histories are read by the checks alone, which raise `BrokenError`. `Fleet(kind, seed, print).run()` shows one run.
"""

import random
from collections import Counter, deque
from dataclasses import dataclass, field
from itertools import combinations

import msgspec
from msgspec.structs import replace

from causalcast.model import Delivered, ProtocolViolationError, Roster, Stable
from causalcast.protocols import stack
from causalcast.protocols.tcb.forks import ForkVerdict, verdict
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.protocols.tcb.wire.digests import Fate

STACK = stack("tcb-dynamic")
encode, decode = msgspec.msgpack.encode, STACK.decoder().decode

ALWAYS = {"write": 25, "meet": 50, "work": 8, "cut": 5, "swap": 8, "restart": 2, "park": 1}
KINDS = {
    "calm": {"restart": 6, "join": 2, "leave": 1},
    "one": {},
    "restores": {"backup": 5, "restore": 3, "restore_all": 0.5},
    "clones": {"backup": 5, "restore": 2, "clone": 1, "evict": 1},
    "churn": {"backup": 5, "restore": 2, "clone": 0.5, "evict": 0.5, "join": 1.5, "leave": 1},
    "live": {"backup": 5, "restore": 1, "live_restore": 2, "live_clone": 0.7, "evict": 0.5},
}
"""The weights of further steps. "one" has a single restore; in "live" processes are copied while they run."""

MOST_MACHINES = 6
MOST_ROUNDS = 300
PATIENCE = 60
"""The rounds after which hosts look around although frames still move."""


class BrokenError(AssertionError):
    """A promise is."""


@dataclass
class Link:
    """One end of a durable link."""

    first: int = 0
    frames: list[bytes] = field(default_factory=list)
    """Those from number `first` on, which are not acknowledged."""
    expected: int = 0

    def copy(self):
        return Link(self.first, [*self.frames], self.expected)


class Machine:
    """A process, its port, its application, and what its journal holds beside it."""

    def __init__(self, site, name, members=(), image=None):
        self.site, self.name = site, name
        self.timers = {}
        self.donor = None
        """The site to which it gives way; it has stopped meanwhile."""
        self.compared = {}
        """By identity, its own number of mismatches at their last comparison."""
        self.members, snapshot, events, links, data, stable, lost = image or (Roster(members), None, (), {}, {}, (), {})
        self.queue, self.links = deque(events), {peer: link.copy() for peer, link in links.items()}
        self.data, self.told, self.lost = dict(data), set(stable), dict(lost)
        self.process = STACK.recover(self, self.members, snapshot) if snapshot else STACK.process(self, self.members)
        self.protocol = TCBProtocol(self.process, None, self.process.ordering.ledger.backlog.store)
        self.protocol.send_state_from(bytes)
        self.protocol.expect_state(on=True)

    def image(self):
        links = {peer: link.copy() for peer, link in self.links.items()}
        held = dict(self.data), set(self.told), dict(self.lost)
        return self.name, (self.members, self.process.snapshot(), tuple(self.queue), links, *held)

    def link(self, peer):
        return self.links.setdefault(peer, Link())

    def send(self, destinations, message):
        frame = encode(message)
        for peer in destinations:
            self.link(peer).frames.append(frame)

    def deliver(self, message):
        self.queue.append(Delivered(message))

    def stable(self, tag, topic=""):
        self.queue.append(Stable(tag, topic))

    def announce(self, event):
        self.queue.append(event)

    def set_timer(self, _, timer):
        self.timers[timer] = None

    def cancel_timer(self, timer):
        self.timers.pop(timer, None)

    def retire(self):
        self.timers.clear()

    def is_behind(self, other):
        """Whether the numbers of their link show that this one has gone back in time."""
        mine, theirs = self.link(other.name), other.link(self.name)
        return theirs.expected > mine.first + len(mine.frames) or mine.expected < theirs.first

    def shuns(self, other):
        protocol = self.protocol
        return protocol.is_out or (
            protocol.summary(other.name).evicts and not self.process.membership.members.has_left(other.name)
        )

    def findings(self, other):
        theirs = other.protocol.summary(self.name, self.process.ordering.ledger.delivered)
        found = self.protocol.examine(theirs)
        return replace(
            found, behind=found.behind or self.is_behind(other), evicted=found.evicted or self.protocol.is_out
        )


class Fleet:
    """One random run."""

    def __init__(self, kind, seed, say=lambda *_: None, names=""):
        self.kind, self.draw, self.say = kind, random.Random(seed), say
        names = names or "abcde"[: self.draw.randint(2, 5)]
        self.at = {name: Machine(name, name, names) for name in names}
        self.backups = {name: [machine.image()] for name, machine in self.at.items()}
        self.clock, self.away, self.leavers = 1, [], set()
        self.pasts = {}
        """By payload, all that its origin's application had."""
        self.alarms = set()
        self.seen = Counter()

    def tick(self):
        self.clock += 1
        return self.clock

    # ------------------------------------------------------------------ the ordinary day

    def write(self, machine):
        if machine.protocol.is_member:
            payload = b"%d" % self.tick()
            self.pasts[payload] = frozenset(machine.data.values())
            tag = machine.process.broadcast(payload)
            machine.data[tag.origin, tag.counter] = payload
            self.say("  wrote", tag.origin, tag.counter, payload)

    def take(self, machine):
        while machine.queue:
            event = machine.queue.popleft()
            machine.process.take(event)
            if isinstance(event, Stable):
                machine.told.add(machine.data[event.tag.origin, event.tag.counter])
            elif isinstance(event, Delivered):
                tag, payload = event.message.tag, event.message.payload
                if not machine.told <= self.pasts[payload] <= set(machine.data.values()):
                    raise BrokenError(f"delivered on another past: {tag.origin}:{tag.counter} at {machine.name}")
                machine.data[tag.origin, tag.counter] = payload

    def work(self, machine):
        """The application takes all, and the timers come due; returns whether there was anything to do."""
        busy = bool(machine.queue or machine.timers)
        self.take(machine)
        for timer in list(machine.timers):
            if machine.timers.pop(timer, True) is None:
                machine.process.timer(timer)
        return busy

    def carry(self, sender, receiver, most=None):
        """Frames go one way; returns how many."""
        out, into = sender.link(receiver.name), receiver.link(sender.name)
        frames = out.frames[into.expected - out.first :][:most]
        into.expected += len(frames)
        messages = map(decode, frames)
        for message in messages:
            self.say("   ", sender.name, ">", receiver.name, message)
            rest = message
            while rest is not None:
                try:
                    receiver.process.receive(sender.name, rest)
                    rest = receiver.protocol.follow(sender.name, messages) if self.draw.random() < 0.5 else None
                except ProtocolViolationError as error:
                    self.say("  violation", error)
                    self.seen["refused by an exception"] += 1
                    receiver.compared[sender.name], rest = -1, None
        if most is None:
            del out.frames[: into.expected - out.first]
            out.first = into.expected
        return len(frames)

    def talk(self, a, b, most=None):
        """The two exchange frames if their link can go on, and compare if there is a reason. Returns how many."""
        if a.name == b.name or a.donor or b.donor:
            return 0
        broken = a.is_behind(b) or b.is_behind(a) or a.shuns(b) or b.shuns(a) or pair(a, b) in self.alarms
        moved = 0 if broken else self.carry(a, b, most) + self.carry(b, a, most)
        if broken or any(one.protocol.mismatches != one.compared.get(other.name, 0) for one, other in ((a, b), (b, a))):
            self.compare(a, b)
        return moved

    def meet(self, machine):
        other = self.draw.choice(list(self.at.values()))
        if other.site not in self.away:
            self.say("  with", other.site)
            self.talk(machine, other, self.draw.choice((None, None, None, 1, 2)))
            for each in (machine, other):
                if not each.donor and self.draw.random() < 0.6:
                    self.work(each)

    def cut(self, _):
        self.away = self.draw.sample(list(self.at), min(self.draw.choice((0, 0, 1, 1, 2)), len(self.at) - 1))

    def park(self, machine):
        machine.protocol.park(self.draw.choice(list(self.at.values())).name)

    def join(self, contact):
        if len(self.at) < MOST_MACHINES and contact.protocol.is_member:
            site = f"j{self.tick()}"
            self.backups[site] = [self.admit(site, site, contact).image()]

    def admit(self, site, name, contact):
        self.take(contact)
        new = self.at[site] = Machine(site, name, [name])
        new.process.join(contact.name)
        while self.carry(new, contact) + self.carry(contact, new):
            self.take(contact)
        new.protocol.join_without_majority()
        if not new.protocol.is_member:
            raise BrokenError(f"not let in: {name} through {contact.name}")
        new.data = dict(contact.data)
        return new

    def leave(self, machine):
        if machine.protocol.is_member and len(self.at.keys() - self.leavers) > 2:
            self.leavers.add(machine.site)
            machine.process.leave()

    # ------------------------------------------------------------------ faults

    def put(self, site, image, *, restart=True):
        machine = self.at[site] = Machine(site, image[0], image=image[1])
        self.alarms = {each for each in self.alarms if site not in each}
        if machine.protocol.is_leaving:
            self.leavers.add(site)
        elif machine.protocol.is_member:
            self.leavers.discard(site)
        if restart:
            machine.protocol.begin_run(self.tick())

    def restart(self, machine):
        self.put(machine.site, machine.image())

    def backup(self, machine):
        self.backups[machine.site].append(machine.image())

    def restore(self, machine, *, restart=True):
        self.put(machine.site, self.draw.choice(self.backups[machine.site][-2:]), restart=restart)

    def live_restore(self, machine):
        self.restore(machine, restart=False)

    def restore_all(self, _):
        for machine in list(self.at.values()):
            self.restore(machine)

    def clone(self, machine, *, restart=True):
        if len(self.at) < MOST_MACHINES and machine.site not in self.leavers:
            site = f"k{self.tick()}"
            self.backups[site] = [self.draw.choice((machine.image(), self.backups[machine.site][-1]))]
            self.put(site, self.backups[site][0], restart=restart)

    def live_clone(self, machine):
        self.clone(machine, restart=False)

    def evict(self, machine):
        if machine.protocol.is_member and (present := machine.protocol.present()):
            machine.process.suspect(self.draw.choice(present))

    # ------------------------------------------------------------------ the judge

    def judge(self, a, b):
        mine, theirs = a.findings(b), b.findings(a)
        found = verdict(a.name, mine, b.name, theirs)
        opposite = {ForkVerdict.YIELD: ForkVerdict.PREVAIL, ForkVerdict.PREVAIL: ForkVerdict.YIELD}.get(found, found)
        if verdict(b.name, theirs, a.name, mine) is not opposite:
            raise BrokenError("the verdicts do not match")
        if found is not ForkVerdict.AGREE:
            self.say("  verdict", a.name, found.name, b.name, mine, theirs)
        return found

    def compare(self, a, b):
        if a.name == b.name or a.donor or b.donor or {a.site, b.site} & self.leavers:
            return
        a.compared[b.name], b.compared[a.name] = a.protocol.mismatches, b.protocol.mismatches
        found = self.judge(a, b)
        self.alarms.discard(pair(a, b))
        if found is ForkVerdict.AGREE:
            return
        if self.kind == "calm":
            raise BrokenError(f"a verdict without a fault: {a.name} {found.name} {b.name}")
        self.alarms.add(pair(a, b))
        if found is ForkVerdict.YIELD:
            a.donor = b.site
        elif found is ForkVerdict.PREVAIL:
            b.donor = a.site

    def swap(self, _):
        waiting = [each for each in self.at.values() if each.donor]
        if waiting:
            old = self.draw.choice(waiting)
            donor, old.donor = self.at.get(old.donor), None
            able = donor and donor.protocol.is_member and not donor.donor and donor.name != old.name
            if able and self.judge(old, donor) is ForkVerdict.YIELD:
                self.give_way(old, donor, forced=False)

    def give_way(self, old, donor, *, forced):
        self.take(old)
        self.take(donor)
        unstable = old.protocol.unstable_messages(dict.fromkeys(old.protocol.counts(), 0))
        asked = old.lost | {dot.payload: ((dot.origin, dot.counter), dot.digest, run) for dot, run in unstable}
        fates = {payload: donor.protocol.fate(*entry) for payload, entry in asked.items()}
        summary = donor.protocol.summary(old.name, old.process.ordering.ledger.delivered)
        self.check_list(old, donor, fates, old.protocol.given_up((summary, donor.findings(old))), forced=forced)
        self.check_findings(old, donor)
        for name in donor.protocol.present():
            if name == old.name or name.partition("+")[0] == old.site:
                donor.process.suspect(name)
        new = self.admit(old.site, f"{old.site}+{self.tick()}", donor)
        self.say("  copied", old.name, "is", new.name, "from", donor.name, fates)
        new.lost = {payload: entry for payload, entry in asked.items() if fates[payload] is not Fate.KEPT}
        self.alarms = {each for each in self.alarms if old.site not in each}
        self.seen["copies"] += 1

    def check_findings(self, old, donor):
        """A host leaves off its list what the findings vouch for."""
        mine, theirs = old.findings(donor), donor.findings(old)
        unforked = not (mine.is_forked or theirs.is_forked or theirs.lacks or self.kind == "live")
        for dot, payload in old.data.items():
            shared = dot in donor.data and (unforked or dot[0] in mine.has_all_of)
            if (shared or dot[0] in theirs.has_all_of) and donor.data.get(dot) != payload:
                raise BrokenError(f"vouched for, though it is lost: {dot}")

    def check_list(self, old, donor, fates, gaps, *, forced):
        theirs = set(donor.data.values())
        for payload, fate in fates.items():
            if fate is Fate.LOST and payload in theirs:
                raise BrokenError(f"listed as lost, though the others have it: {payload}")
            if fate is Fate.KEPT and payload not in theirs:
                raise BrokenError(f"taken for kept, though it is lost: {payload}")
            self.seen["listed"] += fate is Fate.LOST
        for (origin, counter), payload in old.data.items():
            if payload in theirs or fates.get(payload) in (Fate.LOST, Fate.UNKNOWN):
                continue
            named = any(gap.origin == origin and gap.first <= counter <= gap.last for gap in gaps)
            if named and not forced:
                raise BrokenError(f"stable data was given up unasked: {origin}:{counter}")
            if named:
                self.seen["runs that gave up stable data by command"] = 1
            elif self.kind == "live":
                # Without a restart there is no run mark, so history whose digests are gone cannot be told apart.
                self.seen["runs in which 'likely kept' was wrong"] = 1
            else:
                raise BrokenError(f"dropped in silence: {origin}:{counter}, {fates.get(payload)}")

    # ------------------------------------------------------------------ the end

    def heal(self):
        """All meet until nothing changes any more. Then whoever differs must have said so."""
        self.say("heal")
        for number in range(MOST_ROUNDS):
            pairs = list(combinations(self.at.values(), 2))
            self.draw.shuffle(pairs)
            busy = sum(self.work(each) for each in self.at.values() if not each.donor)
            busy += sum(self.talk(a, b) for a, b in pairs)
            if not busy or number > PATIENCE:
                busy += self.look_around(pairs)
            if not busy and not any(each.donor for each in self.at.values()):
                break
            self.swap(None)
        else:
            raise BrokenError("they never come to rest")
        for a, b in combinations(self.at.values(), 2):
            # Two of one identity never meet: it is enough that one of them quarrels with a third, if there is any.
            twins = a.name == b.name and (self.alarms or len({each.name for each in self.at.values()}) == 1)
            if set(a.data.values()) != set(b.data.values()) and not (twins or pair(a, b) in self.alarms):
                if not self.alarms:
                    raise BrokenError(f"different in silence: {a.name} and {b.name}")
                self.seen["runs in which only others' alarms explain a difference"] = 1
        for machine in () if self.alarms else self.at.values():
            ordering = machine.process.ordering
            unstable = any(ordering.stable_count(column) < count for column, count in ordering.ledger.delivered.items())
            if unstable or machine.protocol.evicts_anybody:
                raise BrokenError(f"stability stands still in silence: {machine.name}")
            if machine.protocol.standstill() is not None:
                # They go when their origin has used their numbers again, or has gone.
                self.seen["runs that keep waiting dots of another history"] = 1

    def look_around(self, pairs):
        """What hosts do when nothing moves; returns whether anything comes of it."""
        if self.leavers:
            self.at = {site: machine for site, machine in self.at.items() if site not in self.leavers}
            self.alarms = {each for each in self.alarms if not each & self.leavers}
            self.leavers = set()
            return True
        if all(each.protocol.is_out for each in self.at.values()):
            self.draw.choice(list(self.at.values())).protocol.revive()
            return True
        for a, b in pairs:
            strangers = a.name not in b.protocol.known or b.name not in a.protocol.known
            if strangers or a.protocol.standstill() is not None or b.protocol.standstill() is not None:
                self.compare(a, b)
        if any(each.donor for each in self.at.values()):
            return True
        names = {each.name for each in self.at.values()}
        for machine in self.at.values():
            for name in machine.protocol.present():
                if name not in names and machine.protocol.is_member and machine.protocol.listens_to(name):
                    self.say("  dead", name, "at", machine.name)
                    machine.process.suspect(name)
                    return True
        return False

    def operate(self):
        """The operator picks a site, stops its clones, and has those that quarrel with it copy from it."""
        self.seen["runs with an operator"] = 1
        keep = None
        for _ in range(2 * MOST_MACHINES):
            if not any(keep in each for each in self.alarms):
                keep = self.draw.choice(sorted(set().union(*self.alarms)))
            kept = self.at[keep]
            self.say("operator keeps", kept.name)
            if kept.protocol.is_out:
                kept.protocol.revive()
            for site in [site for site, each in self.at.items() if each is not kept and each.name == kept.name]:
                del self.at[site]
                self.alarms = {each for each in self.alarms if site not in each}
            for site in sorted(site for each in self.alarms if keep in each for site in each - {keep}):
                self.give_way(self.at[site], kept, forced=True)
            self.heal()
            if not self.alarms:
                return
        raise BrokenError("the operator cannot end it")

    def run(self, steps=110):
        weights = ALWAYS | KINDS[self.kind]
        for number, step in enumerate(self.draw.choices(list(weights), list(weights.values()), k=steps)):
            if self.kind == "one" and number == steps // 3:
                chosen = self.draw.choice(list(self.at))
                self.backups[chosen] = [self.at[chosen].image()]
            elif self.kind == "one" and number == steps // 2:
                self.restore(self.at[chosen])
            machine = self.draw.choice([each for each in self.at.values() if each.site not in self.away])
            if step == "swap" or not machine.donor:
                self.say(step, machine.site, machine.name)
                getattr(self, step)(machine)
        for last in (False, True):
            self.heal()
            if self.alarms:
                self.operate()
            for machine in () if last else list(self.at.values()):
                # The group must go on, and a clone that was idle shows itself now.
                self.write(machine)
        if self.kind == "calm" and (
            self.seen["refused by an exception"] or any(each.protocol.mismatches for each in self.at.values())
        ):
            raise BrokenError("a mismatch without a fault")
        self.seen["runs with a copy"] = int(self.seen["copies"] > 0)
        return self.seen


def pair(a, b):
    return frozenset((a.site, b.site))
