"""A port that records what one process asks of it, for tests that play all of its peers."""

import random

from causalcast.model import Delivered, Stable


class RecordingPort:
    def __init__(self, name):
        self.name = name
        self.random = random.Random(1)
        self.events = []
        self.links = set()
        self.timers = {}
        self._sent = []

    def sent(self):
        """Return the pairs of a destination and a message since the last call."""
        sent = self._sent
        self._sent = []
        return sent

    def send(self, destinations, message):
        self._sent += [(each, message) for each in destinations]

    def announce(self, event):
        self.events.append(event)

    def deliver(self, message):
        self.events.append(Delivered(message))

    def stable(self, tag, topic=""):
        self.events.append(Stable(tag, topic))

    def connect(self, peer):
        self.links.add(peer)

    def disconnect(self, peer):
        self.links.discard(peer)

    def retire(self):
        self.timers.clear()

    def set_timer(self, delay_ns, timer):
        self.timers[timer] = delay_ns

    def cancel_timer(self, timer):
        self.timers.pop(timer, None)
