"""Two parts of an overlay that have never met merge once their seeds can be reached."""

from asyncio import sleep

import pytest

from causalcast.runtime.limits import MISSED_S, SEEK_RARELY_S, SEEK_S
from tests.runtime.hosts.overlay.fleet import play

SEEDS = ("a", "b")


@pytest.mark.parametrize("cut_s", [60, MISSED_S + 60])
def test_parts_that_began_apart_merge_although_no_member_misses_a_neighbour(cut_s):
    async def story(fleet):
        fleet.apart("b", "b1")
        peers = [await fleet.start(seed, [seed]) for seed in SEEDS]
        peers += [await fleet.start(f"{seed}1", SEEDS) for seed in SEEDS]
        await sleep(cut_s)
        fleet.apart()
        await sleep(SEEK_RARELY_S + 10 * SEEK_S)
        for peer in peers:
            peer.send(peer.host.encode())
        await sleep(5)
        assert [len(peer.payloads) for peer in peers] == [3] * 4

    play(story, "pc")
