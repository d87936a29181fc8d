"""The last publication of a crashed publisher reaches all subscribers, also if its only holder unsubscribes."""

import asyncio

import pytest

from causalcast import Delivered
from causalcast.protocols.vcube.recovery.heirs import Heirs
from causalcast.protocols.vcube.vcube_ps import VCubePS
from tests.runtime.cubes import play_in


def received_by_the_others(folder, holder, unsubscribes):
    async def scene(cube):
        await cube.publish("a", [1])
        cube.network.is_severed = lambda one, other: "a" in (one, other) and holder not in (one, other)
        for wire in cube.network.wires:
            wire.plan()
        await cube.publish("a", [2])
        leaving = asyncio.create_task(cube[holder].topic("t").unsubscribe())
        if unsubscribes == "before the crash":
            await asyncio.sleep(1)
        cube.network.is_severed = lambda one, other: "a" in (one, other)
        for wire in cube.network.wires:
            wire.plan()
        await cube.pop("a").close(0)
        await leaving
        await asyncio.sleep(40)
        others = (cube.events[name] for name in cube if name != holder)
        return [[event.message.payload for event in events if isinstance(event, Delivered)] for events in others]

    return play_in(folder, scene, "abcd")


@pytest.mark.parametrize("unsubscribes", ["before the crash", "at the crash"])
def test_a_former_subscriber_passes_on_what_only_it_has(tmp_path, monkeypatch, unsubscribes):
    for name in ("with", "without"):
        (tmp_path / name).mkdir()
    assert received_by_the_others(tmp_path / "with", "b", unsubscribes) == [[b"1", b"2"]] * 2
    monkeypatch.setattr(Heirs, "offer", lambda *_: None)
    assert received_by_the_others(tmp_path / "without", "b", unsubscribes) == [[b"1"]] * 2


def test_in_a_large_group_the_invited_neighbours_bring_it_to_all(tmp_path, monkeypatch):
    monkeypatch.setattr("causalcast.protocols.vcube.recovery.heirs.INVITED_MEMBERS", 0)
    assert received_by_the_others(tmp_path, "b", "before the crash") == [[b"1", b"2"]] * 2


def test_a_large_group_whose_subscribers_and_publisher_end_together_sends_along_the_cube_only(tmp_path, monkeypatch):
    monkeypatch.setattr("causalcast.protocols.vcube.recovery.heirs.INVITED_MEMBERS", 4)
    invitations = []
    send_to = VCubePS.send_to

    def recording(pubsub, slot, message):
        if getattr(message, "topic", "") == "t" and not pubsub.has_subscription("t"):
            invitations.append((pubsub.origin, slot))
        send_to(pubsub, slot, message)

    async def scene(cube):
        await cube.publish("a", [1])
        await asyncio.gather(*(cube[name].topic("t").unsubscribe() for name in "bcdefgh"))
        monkeypatch.setattr(VCubePS, "send_to", recording)
        await cube.pop("a").leave()
        await asyncio.sleep(20)

    play_in(tmp_path, scene, "abcdefgh")
    assert 0 < len(set(invitations)) <= 7 * 3
