"""Messages that are neither acknowledged nor retained: they can be "now or never", and they spare the disk."""

import asyncio

import pytest

from causalcast.mqtt.ages import ANSWER_S, MessageAges
from causalcast.mqtt.limits import SAVE_TICKS
from harness.mqtt_packets import field, framed, publish
from tests.mqtt.virtual import simulate

TREE = ("hq", "hq.hub", "hq.hub.a")
LIMITED = {name: {"max_age_s": 10} for name in TREE}


async def until_end(reader):
    got = []
    while (payload := (await reader.message()).payload) != b"end":
        got.append(payload)
    return got


async def restart(node, step_s=0):
    await node.stop(kill=True)
    node.machine.clock_offset_s += step_s
    await node.start()


@pytest.mark.parametrize("settings", [LIMITED, None], ids=["limited", "default"])
@pytest.mark.parametrize("topic", [b"all/gate", b"up/gate"])
def test_after_a_cut_only_old_fleeting_messages_are_dropped_and_only_on_request(tmp_path, topic, settings):
    async def scene(network, root, hub, site):
        gate = await hub.client("gate", topic)
        writer = await site.client("writer")
        dying = await site.dial()
        await dying.ask(framed(0x10, field(b"MQTT") + b"\4\6\0\0" + field(b"") + field(topic) + field(b"will")))
        network.divide({site.name: 1})
        writer.send(publish(topic, b"old", 0) * 20 + publish(topic, b"retained", 0, retain=True))
        await writer.publish(topic, b"acknowledged")
        dying.writer.close()
        await asyncio.sleep(65)
        network.divide({})
        old = [] if settings else [b"old"] * 20
        assert await gate.payloads(len(old) + 3) == [*old, b"retained", b"acknowledged", b"will"]
        writer.send(publish(topic, b"live", 0))
        assert await gate.payloads(1) == [b"live"]
        assert hub.server.incidents["stale"] == 20 - len(old)

    simulate(scene, tmp_path, TREE, settings=settings)


@pytest.mark.sampled(8)
@pytest.mark.parametrize("step_s", [-7200, -65, 65, 7200])
@pytest.mark.parametrize("when", ["always", "while it runs", "at a restart"])
@pytest.mark.parametrize("whose", ["hq.hub", "hq.hub.a"])
def test_a_wrong_clock_costs_no_live_message_and_lets_no_old_one_pass(tmp_path, whose, when, step_s):
    async def scene(network, root, hub, site):
        async def passing(payload, cut_s):
            gate = await site.client("gate", b"gate", clean=True)
            writer = await hub.client("writer")
            network.divide({site.name: 1} if cut_s else {})
            writer.send(publish(b"gate", payload, 0))
            await writer.publish(b"gate", b"end")
            await asyncio.sleep(cut_s)
            network.divide({})
            return await until_end(gate)

        wrong = hub if whose == hub.name else site
        if when != "always":
            assert await passing(b"live", 0) == [b"live"]
        if when == "at a restart":
            await restart(wrong, step_s)
        else:
            wrong.machine.clock_offset_s = step_s
        assert await passing(b"live", 0) == [b"live"]
        assert await passing(b"old", 65) == []
        assert await passing(b"live", 0) == [b"live"]

    simulate(scene, tmp_path, TREE, settings=LIMITED)


@pytest.mark.parametrize("event", ["the site restarts", "its clock stood still", "the hub restarts", "the hub dies"])
def test_old_messages_are_dropped_whatever_happens_during_the_cut(tmp_path, event):
    async def scene(network, root, hub, site):
        network.divide({site.name: 1})
        writer = await hub.client("writer")
        writer.send(publish(b"gate", b"old", 0))
        await writer.publish(b"gate", b"end")
        await asyncio.sleep(65)
        if event == "the hub dies":
            await hub.stop(kill=True)
        else:
            await restart(hub if "hub" in event else site, -65 if "clock" in event else 0)
        gate = await site.client("gate", b"gate")
        network.divide({})
        assert await until_end(gate) == []
        assert site.server.incidents["stale"] == 1

    simulate(scene, tmp_path, TREE, settings=LIMITED)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("step_s", [-3600, 0, 3600])
@pytest.mark.parametrize("event", ["the hub dies", "the hub restarts"])
def test_no_time_of_day_lets_an_old_message_pass_after_a_power_cut(tmp_path, caplog, event, step_s):
    async def scene(network, root, hub, site):
        network.divide({site.name: 1})
        writer = await hub.client("writer")
        writer.send(publish(b"gate", b"old", 0) * 20)
        await writer.publish(b"gate", b"end")
        await asyncio.sleep(65)
        if event == "the hub dies":
            await hub.stop(kill=True)
            await restart(site, step_s)
        else:
            await restart(hub, step_s)
        gate = await site.client("gate", b"gate")
        network.divide({})
        assert await until_end(gate) == []
        assert site.server.incidents["stale"] == 20
        assert "whose age is unknown" in caplog.text

    simulate(scene, tmp_path, TREE, settings=LIMITED)


@pytest.mark.parametrize("step_s", [0, 30, 7200])
def test_a_session_that_expires_through_a_step_of_the_clock_is_logged_and_counted(tmp_path, caplog, step_s):
    async def scene(network, root):
        expiry = b"\x11" + (60).to_bytes(4)
        (await root.client("valve", properties=expiry)).writer.close()
        await asyncio.sleep(5)
        root.machine.clock_offset_s += step_s
        await asyncio.sleep(60)
        assert not (await root.client("valve", properties=expiry)).connack[0]
        assert root.server.incidents["sessions_ended"] == bool(step_s)
        assert ("'valve': the time of day has jumped ahead" in caplog.text) == bool(step_s)

    simulate(scene, tmp_path, TREE[:1])


def test_an_origin_that_does_not_answer_holds_up_a_client_once_and_briefly(tmp_path, monkeypatch):
    monkeypatch.setattr(MessageAges, "receive", lambda *_: None)

    async def scene(network, root, hub, site):
        gate = await site.client("gate", b"gate")
        writer = await hub.client("writer")
        for most_s in (ANSWER_S + 2, 1, 1):
            writer.send(publish(b"gate", b"live", 0))
            await writer.publish(b"gate", b"end")
            async with asyncio.timeout(most_s):
                assert await until_end(gate) == []
        assert site.server.incidents["stale"] == 3

    simulate(scene, tmp_path, TREE, settings=LIMITED)


def test_a_working_line_needs_one_question(tmp_path, monkeypatch):
    heard = []
    receive = MessageAges.receive
    monkeypatch.setattr(MessageAges, "receive", lambda *arguments: heard.append(1) or receive(*arguments))

    async def scene(network, root, site):
        gate = await site.client("gate", b"gate")
        writer = await root.client("writer")
        for _ in range(20):
            writer.send(publish(b"gate", b"live", 0))
            assert await gate.payloads(1) == [b"live"]
            await asyncio.sleep(5)
        assert len(heard) == 2

    simulate(scene, tmp_path, TREE[:2], settings=LIMITED)


@pytest.mark.parametrize("clean", [True, False])
def test_a_local_one_causes_no_write_and_keeps_its_place(tmp_path, clean):
    async def scene(network, root, site):
        def on_disk():
            return site.machine.disk.sync_count, {
                each: each.read_bytes() for each in site.machine.disk.folder.iterdir()
            }

        home = await site.client("home", b"#", clean=clean)
        sensor = await site.client("sensor", clean=clean)
        await asyncio.sleep(SAVE_TICKS + 5)
        before = on_disk()
        for _ in range(SAVE_TICKS + 5):
            sensor.send(publish(b"local/reading", b"21", 0))
            assert await home.payloads(1) == [b"21"]
            await asyncio.sleep(1)
        assert on_disk() == before
        kinds = [(b"local/a", 1), (b"local/b", 0), (b"up/c", 0), (b"local/d", 0), (b"all/e", 1), (b"local/f", 0)]
        sensor.send(b"".join(publish(topic, topic, qos) for topic, qos in kinds))
        assert await home.payloads(len(kinds)) == [topic for topic, _ in kinds]

    simulate(scene, tmp_path, TREE[:2])


def test_those_that_travel_cause_one_save_a_minute_and_a_crash_loses_no_state_since(tmp_path):
    async def scene(network, root, site):
        office = await root.client("office", b"up/reading")
        sensor = await site.client("sensor", clean=True)
        await asyncio.sleep(2)
        before = [each.server.broker.node.saves for each in (root, site)]
        for number in range(SAVE_TICKS + 20):
            sensor.send(publish(b"up/reading", b"21", 0) + publish(b"up/state", b"%d" % number, 0, retain=True))
            assert await office.payloads(1) == [b"21"]
            await asyncio.sleep(1)
        for node, saves in zip((root, site), before, strict=True):
            assert node.server.broker.node.saves == saves + 1
            await restart(node)
            assert await node.retained() == {b"up/state": b"%d" % number}
        assert await (await root.client("office")).is_idle()

    simulate(scene, tmp_path, TREE[:2])
