"""Stacks with one usual mistake each, most of which make them look cheaper."""

from dataclasses import replace
from types import SimpleNamespace

from causalcast.model import Gap, MembershipChanged, Message
from causalcast.protocols import Dissemination, stack
from causalcast.protocols.dissemination import Direct
from causalcast.protocols.ordering import CBCAST

BARE = replace(stack("cbcast"), name="bare", dissemination=Direct)
"""It is right as long as nobody crashes."""


def _delivering(deliver):
    class Wrong(CBCAST):
        def start(self):
            port = self._port
            self._port = SimpleNamespace(deliver=lambda message: deliver(port, message))

    return replace(BARE, ordering=Wrong)


class Forgets(CBCAST):
    def receive(self, message):
        if self._missing(message) is None:
            super().receive(message)


class OneHop(Dissemination):
    """A tree that is too shallow for more than six members."""

    def __init__(self, port, membership):
        self.port = port
        self.children = membership.roster.others(port.name)[:5]

    def broadcast(self, message):
        self.port.send(self.children, message)

    def receive(self, sender, message):
        self.upward(message)


def _shed(port, message):
    if message.tag.counter == 6:
        port.announce(MembershipChanged(missed=(Gap(message.tag.origin, 6, 6),)))
    else:
        port.deliver(message)


FORGETS = replace(BARE, ordering=Forgets)
SHALLOW = replace(BARE, dissemination=OneHop)
TWICE = _delivering(lambda port, message: (port.deliver(message), port.deliver(message)))
MUTE = _delivering(lambda *_: None)
EMPTY = _delivering(lambda port, message: port.deliver(Message(b"", message.tag)))
ZEROS = _delivering(lambda port, message: port.deliver(Message(bytes(len(message.payload)), message.tag)))
SHEDS = _delivering(_shed)
