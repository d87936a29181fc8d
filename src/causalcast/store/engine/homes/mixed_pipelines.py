"""This module keeps a pipeline together that mixes the keys of an exact store with its free keys.

Threads that share a connection make such pipelines. Running each command in its turn would cost a round trip at every
change of kind. So the commands for free keys run *ahead*, in the moment in which the request with the others leaves,
and both travel in one batch. Nobody sees them out of order:

* No command that runs ahead names a key of the request.
* A command for the exact home sees all free writes before it, since the leader gets these with the request.
* A site that has the free writes has the request too, and its barriers wait until that request is answered. Its writes
  reach the leader behind the request.

If the request has to be sent again, because of a failover or a script that the leader lacks, the free writes stand.
"""

import time
from collections.abc import Callable

from causalcast.store.data.operations import Forward, ForwardAnswer
from causalcast.store.engine.client import Block, Client, Wait
from causalcast.store.engine.notifications.tracking import Tracking
from causalcast.store.engine.remote.requests import Gathered, keep_replies, steps_of
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.resp import Arguments, encode
from causalcast.store.table import find


def run_ahead(runner: CommandRunner, tracking: Tracking, client: Client, request: Forward, gathered: Gathered) -> None:
    """Run the commands that `gathered` has for this site, and set `Forward.holds_reads` if one may have written.

    The request ends before the first that cannot run now. Call this within a step.
    """
    travelling = {key for unit in (request.commands, *request.more) for args in unit for key in find(args).keys(args)}
    for position, unit in gathered.ahead if request.more else ():
        steps = steps_of(unit)
        is_apart = all(travelling.isdisjoint(entry.keys(args)) for entry, args in steps)
        if not (is_apart and _run(runner, client, unit)):
            del request.more[position:], gathered.along[position:]
            break
        tracking.expects(client, unit)
        request.holds_reads |= any(entry.replicates for entry, _ in steps)
    gathered.ahead = []
    tracking.asks(client, request)


def _run(runner: CommandRunner, client: Client, unit: list[Arguments]) -> bool:
    """Run a command or a transaction and keep its replies. If it would have to wait, return false with nothing done."""
    replies = []
    for args in unit:
        reply = runner.execute(client, args)
        if isinstance(reply, Block | Wait):
            if len(unit) > 1:
                runner.end_transaction(client)
            return False
        replies.append(encode(reply, client.resp3))
    keep_replies(client, [unit], replies)
    return True


class HoldingRequests:
    """The requests with `Forward.holds_reads` that one site knows of, until each is answered."""

    def __init__(self) -> None:
        self.unanswered: dict[tuple[str, int], tuple[Forward, float]] = {}
        """By origin and number, each request and the monotonic time at which it has come."""

    def add(self, origin: str, request: Forward) -> None:
        """Take a request that has been sent in a batch, by this site or by another."""
        if request.holds_reads:
            self.unanswered[origin, request.number] = (request, time.monotonic())

    def answered(self, answer: ForwardAnswer) -> None:
        """Take an answer of a decided entry."""
        self.unanswered.pop((answer.to, answer.number), None)

    def drop_ended(self, is_void: Callable[[Forward], bool], longest_s: float) -> None:
        """Forget the requests that can never run, and those that have come more than `longest_s` ago."""
        for key, (request, came_at) in list(self.unanswered.items()):
            if is_void(request) or time.monotonic() - came_at > longest_s:
                del self.unanswered[key]
