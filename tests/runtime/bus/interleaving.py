"""A way to act between two lines of a function, and a bus under backpressure for the tests of the outbox."""

import contextlib
import itertools
import sys

from causalcast import GroupClosedError, NoRoomError
from tests.clock import until


class SlowBus:
    """Without room, `publish` waits, or raises if the bus `refuses`. It can exceed its window by `spare` messages."""

    name = "slow"

    def __init__(self, *, has_room=False, refuses=False, spare=9):
        self.has_room = has_room
        self.refuses = refuses
        self.spare = spare
        self.has_ended = False
        self.sent = []

    def check_not_ended(self):
        if self.has_ended:
            raise GroupClosedError("it has failed")

    async def publish(self, _topic, payload):
        if self.refuses and not self.has_room:
            raise NoRoomError("an operator must act")
        await until(lambda: self.has_room)
        self.sent.append(payload)

    def publish_without_room(self, _topic, payload):
        self.spare -= 1
        if self.spare == -1:  # only once, so that a later message could overtake this one
            return False
        self.sent.append(payload)
        return True


@contextlib.contextmanager
def at_line(number, module, function, act):
    """Call `act` before the line with this number among those that `function` of `module` runs, as a thread might."""
    lines = itertools.count()
    done = []

    def trace(frame, event, _):
        if frame.f_code.co_filename != module.__file__ or frame.f_code.co_name != function:
            return None
        if event == "line" and next(lines) == number:
            done.append(act())
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        yield done
    finally:
        sys.settrace(former)
