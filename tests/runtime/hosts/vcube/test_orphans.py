"""The last publication of a crashed publisher reaches all subscribers, also if its only holder unsubscribes."""

import asyncio

import pytest

from causalcast import Delivered
from causalcast.protocols.vcube.recovery.heirs import Heirs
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
