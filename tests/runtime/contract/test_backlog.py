"""The figure on which the alert for a backlog rests."""

import asyncio

from causalcast.protocols.tcb.state import backlog
from tests.runtime.contract.scene import promise, until


@promise("journal")
async def test_the_backlog_ratio_grows_while_a_member_is_absent_and_falls_when_it_returns(scene):
    scene.limits(backlog, PAGE_WEIGHT=10_000)  # TCB counts only the pages that have left its memory
    sender, *_ = await scene.start_all(journal=True, send_only=True)
    await scene.kill("r.b")
    await asyncio.sleep(30)
    ratios = [sender.status().backlog_ratio]
    for _ in range(2):
        for _ in range(20):
            await sender.broadcast(bytes(10_000), scene.topic)
            await asyncio.sleep(0.5)
        await asyncio.sleep(10)
        ratios.append(sender.status().backlog_ratio)
    assert 0 <= ratios[0] < ratios[1] < ratios[2] < 0.5
    await scene.start("r.b", journal=True, send_only=True)
    await until(lambda: sender.status().backlog_ratio < ratios[1] / 10)
