"""A site with a prefix is sent only the messages under it: judged by the bytes on its line and on its disk."""

import asyncio

import pytest

from causalcast.protocols.locamu import locamu
from causalcast.runtime.hosts.locamu import flow
from causalcast.virtual.network import Wire
from tests.mqtt.virtual import VirtualNode, simulate

BELOW_A_HUB = ("hq", "hq.hub", "hq.hub.oslo", "hq.hub.rome")
BELOW_THE_ROOT = ("hq", "hq.oslo", "hq.rome")
TREES = pytest.mark.parametrize("names", [BELOW_A_HUB, BELOW_THE_ROOT], ids=["hub", "root"])
SECRET = b"not for Rome"


def prefixes(names, above=b""):
    homes = {name: home for name in names for home in (b"oslo", b"rome") if home.decode() in name}
    return {name: {"prefix": above + home + b"/"} for name, home in homes.items()}


@pytest.fixture
def has_secret(monkeypatch):
    """Tells whether a node was sent `SECRET`, or has it on its disk."""
    hosts = set()
    write = Wire.write

    def watched(wire, data):
        if SECRET in bytes(data):
            hosts.add(wire.other.host)
        write(wire, data)

    monkeypatch.setattr(Wire, "write", watched)
    return lambda node: (
        node.name in hosts or any(SECRET in each.read_bytes() for each in node.machine.disk.folder.iterdir())
    )


@pytest.mark.sampled(6)
@TREES
@pytest.mark.parametrize("above", [b"", "homes/ø@".encode()])
@pytest.mark.parametrize("event", ["none", "the hub is killed", "the hub is replaced", "Rome is replaced"])
def test_other_messages_reach_neither_line_nor_disk_and_none_is_lost(tmp_path, has_secret, names, above, event):
    async def scene(network, root, *others):
        hub, oslo, rome = (root, *others)[-3:]
        home = await oslo.client("home", b"lock")
        neighbour = await rome.client("home", b"#")
        sensor = await oslo.client("sensor")
        if event == "the hub is replaced":
            hub.contact = hub.contact or rome.name
            await hub.replace()
        office = await root.client("office", above + b"oslo/camera")
        if event == "the hub is killed" and hub is not root:
            await hub.stop(kill=True)
        payloads = [SECRET + b"%d" % number for number in range(10)]
        for payload in payloads:
            await office.publish(above + b"oslo/lock", payload, retain=True)
        assert await home.payloads(10) == payloads
        for topic in (b"news", above + b"riga/lock", above + b"rome", above + b"rome2/lock"):
            await office.publish(topic, SECRET, retain=True)
        if event == "the hub is killed" and hub is root:
            await asyncio.sleep(2)
            await hub.stop(kill=True)
        for payload in payloads:
            await sensor.publish(b"camera", payload, retain=True)
        await asyncio.sleep(10)
        if hub.process is None:
            await hub.start()
            office = await root.client("office") if hub is root else office
        assert await office.payloads(10) == payloads
        await office.publish(above + b"rome/lock", b"for Rome", retain=True)
        assert await neighbour.payloads(1) == [b"for Rome"]
        if event == "Rome is replaced":
            await oslo.stop()
            await office.publish(above + b"oslo/lock", SECRET)  # the hub keeps this while Rome joins
            await rome.replace()
        await asyncio.sleep(20)
        assert await rome.retained() == {b"lock": b"for Rome"}
        assert has_secret(oslo)
        assert not has_secret(rome)

    simulate(scene, tmp_path, names, settings=prefixes(names, above))


@pytest.mark.sampled(2)
@TREES
@pytest.mark.parametrize("flooded", [b"oslo/", b"rome/"])
def test_a_home_that_is_off_gets_a_gap_only_through_its_own_messages(tmp_path, limits, names, flooded):
    limits(locamu, KEPT_BYTES=20_000)
    limits(flow, OWN_BYTES=40_000)

    async def scene(network, *nodes):
        hub, oslo, rome = nodes[-3:]
        await rome.client("valve", b"valve")
        await rome.stop()
        office = await hub.client("office")
        sensor = await oslo.client("sensor")
        await office.publish(b"rome/valve", b"close")
        for _ in range(60):
            await office.publish(flooded + b"noise", bytes(1000))
            await sensor.publish(b"noise", bytes(1000))
            await asyncio.sleep(0.2)
        await rome.start()
        await asyncio.sleep(10)
        valve = await rome.client("valve")
        assert valve.connack[0] == (flooded == b"oslo/")
        if flooded == b"oslo/":
            assert await valve.payloads(1) == [b"close"]

    simulate(scene, tmp_path, names, settings=prefixes(names))


def test_a_home_that_is_off_stops_no_other_home_while_the_root_is_down_too(tmp_path, limits):
    limits(locamu, KEPT_BYTES=20_000)
    limits(flow, OWN_BYTES=40_000)

    async def scene(network, root, hub, oslo, rome):
        lamp = await oslo.client("lamp", b"lamp")
        await rome.stop()
        await root.stop(kill=True)
        office = await hub.client("office")
        for number in range(60):
            await office.publish(b"rome/picture", bytes(1000))
            await office.publish(b"oslo/lamp", b"%d" % number)
            assert await lamp.payloads(1) == [b"%d" % number]
            await asyncio.sleep(0.2)

    simulate(scene, tmp_path, BELOW_A_HUB, settings=prefixes(BELOW_A_HUB))


@pytest.mark.parametrize(
    "neighbours", [("hq.rome",), ("hq.oslo.shed",), ("hq.rome", "hq.oslo.shed")], ids=["sibling", "child", "child off"]
)
def test_a_home_without_a_way_up_loses_no_reading_although_it_hears_a_neighbour(tmp_path, limits, neighbours):
    limits(locamu, KEPT_BYTES=20_000)
    limits(flow, OWN_BYTES=40_000)
    readings = [b"%4d" % number * 250 for number in range(60)]

    async def measure(sensor):
        for reading in readings:
            await sensor.publish(b"level", reading)
            await asyncio.sleep(0.2)

    async def scene(network, root, oslo, _, *off):
        await root.client("office", b"oslo/#")
        sensor = await oslo.client("sensor")
        for node in (*off, root):
            await node.stop()
        await asyncio.sleep(15)
        measuring = asyncio.create_task(measure(sensor))
        await asyncio.sleep(20)
        await root.start()
        await measuring
        office = await root.client("office")
        assert await office.payloads(len(readings)) == readings

    names = ("hq", "hq.oslo", *neighbours)
    settings = {name: {"prefix": name[3:].replace(".", "/").encode() + b"/"} for name in names[1:]}
    simulate(scene, tmp_path, names, settings=settings)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("prefix", [b"rome/", b"rome/shed/", b"oslo/", b""])
def test_a_site_relays_what_the_nodes_below_it_need_and_no_more(tmp_path, has_secret, prefix):
    names = (*BELOW_A_HUB, "hq.hub.rome.shed", "hq.hub.rome.shed.door")

    async def scene(network, root, hub, oslo, rome, shed, door):
        reader = await door.client("reader", b"#")
        office = await root.client("office")
        await office.publish(prefix + b"lamp", b"on")
        await office.publish(b"oslo/lock", SECRET)
        assert await reader.payloads(1) == [b"on"]
        await asyncio.sleep(5)
        assert has_secret(rome) == (not prefix.startswith(b"rome/"))
        for node in (door, shed):
            await node.stop()
            node.settings = node.settings._replace(prefix=b"riga/")
            await node.start()
        await asyncio.sleep(3)
        await office.publish(b"riga/lamp", b"off")
        reader = await door.client("reader")
        while await reader.payloads(1) != [b"off"]:
            pass

    simulate(scene, tmp_path, names, settings=prefixes(names) | {name: {"prefix": prefix} for name in names[-2:]})


def test_a_prefix_that_returns_ends_no_session(tmp_path):
    async def scene(network, root, hub, oslo, rome):
        await rome.client("lamp", b"lamp")
        office = await root.client("office")
        for prefix in (b"rome/", b"riga/", b"rome/", b""):
            await rome.stop()
            rome.settings = rome.settings._replace(prefix=prefix)
            await rome.start()
            await asyncio.sleep(3)
            for topic in (b"rome/lamp", b"riga/lamp", b"lamp"):
                await office.publish(topic, topic)
            await asyncio.sleep(5)
            lamp = await rome.client("lamp")
            assert await lamp.payloads(1) == [prefix + b"lamp"]
            assert await lamp.is_idle()

    simulate(scene, tmp_path, BELOW_A_HUB, settings=prefixes(BELOW_A_HUB))


def test_a_routed_tree_delivers_under_prefixes_and_says_that_it_confines_nothing(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(VirtualNode, "stack", "locamu(routed=true)")

    async def scene(network, root, oslo, rome):
        for _ in range(2):
            home = await oslo.client("home", b"lock", clean=True)
            await (await root.client("office")).publish(b"oslo/lock", b"open")
            assert await home.payloads(1) == [b"open"]
            await oslo.stop(kill=True)
            await oslo.start()

    settings = {name: {"reaches": []} | prefixes(BELOW_THE_ROOT).get(name, {}) for name in BELOW_THE_ROOT}
    simulate(scene, tmp_path, BELOW_THE_ROOT, settings=settings)
    assert "sends every site the messages of all prefixes" in caplog.text
