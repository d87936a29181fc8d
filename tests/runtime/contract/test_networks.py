"""What real networks do to a group. `make networks` has the same cases on real kernels."""

import asyncio

from tests.runtime.contract.scene import got, promise, until


def patience_of_connections(scene, host):
    wires = (wire for wire in scene.network.wires if host in (wire.host, wire.other.host))
    return {wire.get_extra_info("socket").patience_s for wire in wires}


@promise()
async def test_an_idle_member_behind_a_restarted_router_hears_again_within_15_s(scene):
    root, _, leaf = await scene.start_all()
    _, events = scene.read(root, leaf)
    await asyncio.sleep(25)
    if scene.stack.startswith("locamu"):
        scene.network.dial_only.add("r.b")
    forgotten = {wire for wire in scene.network.wires if "r.b" in (wire.host, wire.other.host)}
    assert forgotten
    scene.network.forget("r.b")
    await until(lambda: forgotten.isdisjoint(scene.network.wires), 11)
    await asyncio.sleep(3)
    await scene.send(root, [1])
    await until(lambda: got(events) == [1], 1)


@promise()
async def test_the_longer_keep_alive_of_one_member_counts_at_both_ends_of_its_connections_only(scene):
    await scene.start_all(last={"keep_alive": 300})
    assert patience_of_connections(scene, "r.b") == {306}
    assert patience_of_connections(scene, "r.a") - {306} == {10}
