"""The `Stable` events that move out of an idle application's queue are still handed over once and in order."""

import asyncio

from causalcast import Delivered, Stable
from causalcast.testing import Cluster
from tests.runtime.contract.scene import until
from tests.runtime.internals import fold_now, folded_spans, host_of

BURST = 380


def test_a_fold_amid_a_span_of_takes_keeps_each_event_in_its_place(limits):
    limits(QUEUED_EVENTS=400)

    async def take(count):
        events = []
        while len(events) < count:
            if type(event := await anext(sender)) in {Stable, Delivered}:
                events.append(event.tag if type(event) is Stable else event.message.payload)
        return events

    async def main():
        tags = [await sender.broadcast(b"x") for _ in range(BURST)]
        await until(lambda: sender.untaken >= BURST)
        last = await sender.broadcast(b"x")
        theirs = await peer.broadcast(b"between")
        await asyncio.sleep(0.2)
        taken = await take(1)
        while host_of(sender).grants.open is None:
            taken += await take(1)
        taken += await take(5)
        fold_now(sender)
        fold_now(sender)
        assert folded_spans(sender)
        assert taken + await take(BURST + 3 - len(taken)) == [*tags, b"between", theirs, last]

    with Cluster(1) as cluster:
        peer = cluster.group("b", journal=False, send_only=True)
        sender = cluster.group("a", journal=False)
        cluster.advance(1)
        cluster.run(main())
