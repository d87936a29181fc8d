"""Random schedules on routed trees, and a checker that sees only what the applications saw.

Links are FIFO and durable, and each may stall for long. Timers fire at any moment. A crashed node's frames wait until
it returns, from its snapshot. A node that replaces `r.1` is called `r.1+`, which `World` has no way to say.
"""

import random
from collections import deque

from causalcast.model import MembershipChanged, Roster, Subscribed
from causalcast.protocols import stack
from causalcast.protocols.locamu import shape
from tests.protocols.locamu.schedules import is_near

ROUTED = stack("locamu", routed=True)
MOST_NODES = 14


def path(name):
    return name.rstrip("+")


def distance(one, other):
    return shape.distance(path(one), path(other))


def on_way(*names):
    return shape.on_way(*map(path, names))


def is_below(name, other):
    return path(name).startswith(f"{path(other)}.")


class Port:
    def __init__(self, run, name):
        self.run = run
        self.name = name

    def send(self, destinations, message):
        for each in destinations:
            self.run.links.setdefault((self.name, each), deque()).append(message)

    def deliver(self, message):
        self.run.history.append(("deliver", self.name, message.topic, int(message.payload)))

    def announce(self, event):
        if isinstance(event, Subscribed):
            self.run.history.append(("complete", self.name, event.topic, None))
        elif isinstance(event, MembershipChanged) and self.name in event.joined:
            self.run.history.append(("complete", self.name, "", None))
        elif isinstance(event, MembershipChanged) and self.name in event.left:
            self.run.remove(self.name, "left")
        for gap in getattr(event, "missed", ()):
            for number in self.run.published[gap.origin, gap.topic][gap.first - 1 : gap.last]:
                self.run.history.append(("gap", self.name, gap.topic, number))

    def disconnect(self, peer):
        """The protocol ignores the frames of a node that has gone."""

    def retire(self):
        self.run.timers.pop(self.name, None)

    def set_timer(self, delay, timer):
        self.run.timers[self.name] = timer


class Run:
    """A tree, random unless `names` are given, with the steps that a schedule is made of."""

    sheds = False
    """Whether the test has lowered the limit of a backlog."""

    has_one_order = False
    """Whether the order between topics is always checked."""

    def __init__(self, entry, seed=0, names=None, f=None):
        self.random = source = random.Random(seed)
        self.f = source.choice((1, 1, 2))
        self.names = ["r"]
        deep = source.random()
        for index in range(source.randint(2, 11)):
            self.names.append(f"{self.names[-1] if source.random() < deep else source.choice(self.names)}.{index}")
        self.topics = source.choice((["t"], ["t"], ["t", "u"], ["t", f"s@{source.choice(self.names[:3])}", ""]))
        if names:
            self.names = list(names)
            self.f = 1
        self.f = self.f if f is None else f
        self.stack = stack(entry, f=self.f)
        self.links = {}
        self.timers = {}
        self.history = []
        self.published = {}
        self.down = set()
        self.gone = set()
        self.stalled = set()
        self.wanted = set()
        self.leaving = set()
        self.has_replaced = False
        self.nodes = {}
        roster = Roster(tuple(sorted(self.names)))
        for name in self.names:
            self._adopt(name, self.stack.process(Port(self, name), roster)).start()
            self.history.append(("complete", name, "", None))
        self._pair()

    def _adopt(self, name, node):
        node.membership.name_of = path
        self.nodes[name] = node
        return node

    def _pair(self):
        self.pairs = [(a, b) for a in self.names for b in self.names if is_near(path(a), path(b), self.f)]

    def view(self, name):
        return self.nodes[name].membership.view

    def is_member(self, name):
        return name not in self.down and name not in self.gone and self.view(name).phase == "member"

    def parent(self, name):
        return next((each for each in self.names if path(each) == shape.parent(path(name))), "")

    # the steps

    def replace(self, name):
        """The disk is lost, with all frames that had not gone out. A new node takes the position."""
        children = [each for each in self.names if self.parent(each) == name]
        contact = self.parent(name) or self.random.choice(children)
        views = [self.view(each) for each in self.names]
        is_settled = all(
            view.phase in {"member", "leaving"} and not (view.unreleased or view.awaited) for view in views
        )
        if children and is_settled and all(a in self.view(b).near for a, b in self.pairs) and self.is_member(contact):
            self.remove(name, "evicted")
            self.links = {key: frames for key, frames in self.links.items() if key[0] != name}
            self.nodes[contact].membership.evict(name)
            self.join(contact, f"{name}+")
            self.has_replaced = True

    def join(self, contact, name=""):
        name = name or f"{path(contact)}.j{len(self.nodes)}"
        node = self._adopt(name, self.stack.process(Port(self, name), Roster((name,))))
        node.start()
        node.join(contact)
        self.names.append(name)
        self._pair()

    def remove(self, name, how):
        self.gone.add(name)
        self.names.remove(name)
        self.down.discard(name)
        self.timers.pop(name, None)
        self.wanted = {each for each in self.wanted if each[0] != name}
        self.history.append((how, name, "", None))
        self._pair()

    def evict(self, name):
        above = self.parent(name)
        self.remove(name, "evicted")
        self.nodes[above].membership.evict(name)

    def arrive(self):
        ready = [key for key in self.links if key not in self.stalled and self.down.isdisjoint(key)]
        if not ready:
            return False
        sender, receiver = key = self.random.choice(ready)
        message = self.links[key].popleft()
        if not self.links[key]:
            del self.links[key]
        if receiver not in self.gone:
            self.nodes[receiver].receive(sender, message)
        return True

    def flow(self):
        while self.arrive():
            pass

    def tick(self):
        if ready := [name for name in self.timers if name not in self.down]:
            name = self.random.choice(ready)
            self.nodes[name].timer(self.timers.pop(name))
        return bool(ready)

    def fire_timers(self):
        for name in sorted(self.timers):
            self.nodes[name].timer(self.timers.pop(name))

    def calm(self, *, stalls=True):
        """All that can happen happens. Unlike `rest`, this trusts and evicts nobody."""
        if not stalls:
            self.stalled.clear()
        while self.arrive() or self.tick():
            pass

    def lull(self):
        """All that can happen happens, so that the frames on stalled links grow stale."""
        while self.arrive() or (self.random.random() < 0.95 and self.tick()):
            pass

    def restart(self, name):
        self.down.discard(name)
        self.timers.pop(name, None)
        self._adopt(name, self.stack.recover(Port(self, name), Roster((name,)), self.nodes[name].snapshot()))

    def toggle(self, name, topic):
        if (name, topic) in self.wanted:
            self.wanted.remove((name, topic))
            self.history.append(("unsubscribe", name, topic, None))
            self.nodes[name].unsubscribe(topic)
        else:
            self.wanted.add((name, topic))
            self.nodes[name].subscribe(topic)

    def publish(self, name, topic):
        number = len(self.history)
        self.history.append(("publish", name, topic, number))
        self.published.setdefault((name, topic), []).append(number)
        self.nodes[name].broadcast(b"%d" % number, topic)

    # random play

    def play(self, steps, *, faults=True, churn=True, timers=True, moving=""):
        """`moving` is "leaves", which join and go, or the nodes that are replaced: "inner" or "root"."""
        source = self.random
        weights = {"arrive": 100, "tick": source.choice((2, 10, 40)) * timers, "publish": source.choice((2, 6))}
        weights |= {"toggle": source.choice((1, 3, 8)) * churn, "stall": source.choice((1, 4)), "unstall": 1.5}
        if faults:
            weights |= {"suspect": source.choice((1, 5)), "trust": 2, "crash": 0.4, "recover": 0.6}
            weights["lull"] = source.choice((0, 1, 3))
        if moving:
            weights |= {"join": 0.5, "leave": 0.4, "evict": 0.4} if moving == "leaves" else {moving: 0.6}
        keen = source.sample(self.names, source.randint(2, min(5, len(self.names))))
        for act in source.choices([*weights], [*weights.values()], k=steps):
            if act in {"arrive", "tick", "lull"}:
                getattr(self, act)()
            elif act in {"stall", "unstall", "suspect", "trust", "crash", "recover"}:
                self._fail(act, *source.choice(self.pairs))
            elif act in {"inner", "root"}:
                name = source.choice(self.names) if act == "inner" else min(self.names, key=lambda at: len(path(at)))
                if act == "root" or self.parent(name):
                    self.replace(name)
            else:
                self._act(act, source.choice(keen if source.random() < 0.7 else self.names), keen)

    def _fail(self, act, one, other):
        if act == "stall":
            self.stalled.add((one, other))
        elif act == "unstall" and self.stalled:
            self.stalled.remove(self.random.choice(sorted(self.stalled)))
        elif act in {"suspect", "trust"} and one not in self.down:
            getattr(self.nodes[one], act)(other)
        elif act == "crash":
            self.down.add(one)
        elif act == "recover" and self.down:
            self.restart(self.random.choice(sorted(self.down)))

    def _act(self, act, name, keen):
        topic = self.random.choice(self.topics)
        if not self.is_member(name) or shape.hops_to_scope(path(name), topic):
            return
        if act == "publish":
            self.publish(name, topic)
        elif act == "toggle" and topic:
            self.toggle(name, topic)
        elif act == "join" and len(self.names) < MOST_NODES:
            self.join(name)
            keen.append(self.names[-1])
        elif act == "leave" and self._may_go(name):
            self.leaving.add(name)
            self.nodes[name].leave()
        elif act == "evict" and self._may_go(name) and self.is_member(self.parent(name)):
            self.evict(name)

    def _may_go(self, name):
        def is_known(each):
            return each not in self.gone or (self.parent(each) and each in self.view(self.parent(each)).near)

        is_leaf = not any(is_below(each, name) and is_known(each) for each in self.nodes)
        return is_leaf and len(self.names) - len(self.leaving - self.gone) > 3

    # the end

    def one_too_many(self):
        """A node whose absence goes beyond the promise: more than f in a row, or any during a replacement."""
        if self.down and self.has_replaced:
            return min(self.down)
        for a in sorted(self.down):
            for b in sorted(self.down):
                if distance(a, b) == self.f and all(each in self.down for each in self.names if on_way(a, each, b)):
                    return a
        return None

    def silent_parent(self):
        """A parent that crashed before it had named a joiner to the others. A flooded tree waits for it too."""
        for a, b in self.pairs:
            is_unknown = self.view(a).phase != "joining" and a not in self.view(b).near
            above = [each for each in sorted(self.down) if on_way(a, each, b)] if is_unknown else []
            if above and self.down.isdisjoint((a, b)):
                return above[0]
        return None

    def _evict_again(self):
        """The operator's task where the node that was told of an eviction crashed before it had passed it on."""
        for name in self.names:
            if name not in self.down and (ghosts := sorted(self.gone.intersection(self.view(name).near))):
                self.nodes[name].membership.evict(ghosts[0])
                return True
        return False

    def rest(self):
        self.stalled.clear()
        for a, b in self.pairs:
            if a not in self.down:
                (self.nodes[a].suspect if b in self.down else self.nodes[a].trust)(b)
        for _ in range(100_000):
            if not (self.arrive() or self.tick() or self._evict_again()):
                return set()
        return {"never rests"}

    def faults(self, *, across=False):
        """Let the tree rest, and return the faults of its history. With `across`, all topics have one order."""
        return self.rest() | Checker(across or self.has_one_order, self.sheds).faults(
            self.history, self.down, self.wanted
        )

    def has_entries(self, *standing):
        return any(size for name in self.names for at, size in self.nodes[name].tables().items() if at not in standing)


class Checker:
    """Reads a history, and no state of the protocol."""

    def __init__(self, across, sheds):
        self.sheds = sheds
        self.missed = set()
        self.across = across
        self.found = set()
        self.past = {}
        self.causes = {}
        self.topic_of = {}
        self.has = {}
        self.since = {}
        self.delivered = {}
        self.got = {}

    def faults(self, history, down, wanted):
        gone = set()
        for now, (kind, node, topic, message) in enumerate(history):
            past = self.past.setdefault(node if self.across else (node, topic), set())
            if kind == "complete":
                self.since[node, topic] = now
                self.got[node, topic] = set()
            elif kind == "unsubscribe":
                self.since.pop((node, topic), None)
            elif kind in {"left", "evicted"}:
                self.since = {key: start for key, start in self.since.items() if key[0] != node}
                gone.add(node)
                # An evicted node takes along what only it has, and a leaver may have handed it that.
                for each in gone if kind == "evicted" else ():
                    self.has.pop(each, None)
            elif kind == "publish":
                self.causes[message] = frozenset(past)
                self.topic_of[message] = topic
                past.add(message)
                self.has.setdefault(node, set()).add(message)
            elif kind == "gap":
                self._miss(node, message)
            else:
                self._deliver(node, topic, message, past)
        self._end(down, wanted)
        return self.found

    def _miss(self, node, message):
        if message in self.has.get(node, ()) or (node, message) in self.missed:
            self.found.add("false gap")
        self.missed.add((node, message))

    def _is_owed(self, node, message):
        """Earlier messages than the subscription are owed behind their causes, unless a `Shed` may have passed."""
        if (node, message) in self.missed:
            return False
        at = (node, self.topic_of[message])
        return at in self.since and (
            message > self.since[at] or (not self.sheds and self.causes[message] & self.got[at])
        )

    def _deliver(self, node, topic, message, past):
        mine = self.has.setdefault(node, set())
        delivered = self.delivered.setdefault(node, set())
        if message in mine or (node, message) in self.missed:
            self.found.add("twice")
        elif message in past and any(message in self.causes[each] for each in delivered):
            self.found.add("order")
        if (node, topic) not in self.since:
            self.found.add("not subscribed")
            return
        if any(self._is_owed(node, cause) for cause in self.causes[message] - mine):
            self.found.add("cause skipped")
        for seen in (mine, delivered, self.got[node, topic], past):
            seen.add(message)
        past.update(self.causes[message])

    def _end(self, down, wanted):
        alive = set().union(*(each for node, each in self.has.items() if node not in down))
        for node in {node for node, _ in self.since} - down:
            if any(self._is_owed(node, each) for each in alive - self.has.get(node, set())):
                self.found.add("lost")
        for node, _ in wanted - self.since.keys():
            if not any(node == each or is_below(node, each) for each in down):
                self.found.add("never complete")


def trial(entry, seed, moving=""):
    return faults_of(Run(entry, seed), moving)


def faults_of(run, moving=""):
    """The faults of one random run. It ends twice: with up to f nodes in a row still down, then with all back."""
    run.play(run.random.choice((400, 1000, 2000)), moving=moving)
    while name := run.one_too_many():
        run.restart(name)
    faults = run.rest()
    while name := run.silent_parent():
        run.restart(name)
        faults |= run.rest()
    for name in run.names:
        if run.is_member(name):
            run.publish(name, run.topics[0])
    faults |= run.faults()
    for name in sorted(run.down):
        run.restart(name)
    faults |= run.faults()
    if run.has_entries("near", "routes"):
        faults.add("tables")
    for name, topic in sorted(run.wanted):
        run.toggle(name, topic)
    faults |= run.rest()
    if run.has_entries("near"):
        faults.add("routes stay")
    return faults
