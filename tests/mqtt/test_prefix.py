"""Sites with prefixes: homes that have the same topics, also beside a real bridge."""

import asyncio
import contextlib

import pytest

from harness.mqtt import MOSQUITTO, mosquitto, mqtt_node
from harness.mqtt_packets import connect, framed, publish
from harness.ports import HOST, free_port
from tests.mqtt.edits import replace
from tests.mqtt.nodes import PUBREC, RawClient
from tests.mqtt.virtual import simulate

HOMES = ("hq", "hq.oslo", "hq.rome")
PREFIXES = {"hq.oslo": {"prefix": b"oslo/"}, "hq.rome": {"prefix": b"rome/"}}


def test_only_topics_with_the_prefix_come_in_and_they_lose_it(tmp_path):
    async def scene(network, root, oslo, rome):
        readers = [await node.client("reader", b"#") for node in (oslo, rome)]
        office = await root.client("office")
        for topic in (b"lamp", b"oslo", b"oslo/", b"oslo2/lamp", b"oslo/lamp", b"rome/oslo/lamp"):
            await office.publish(topic, b"on")
        assert [(await each.message()).topic for each in readers] == [b"lamp", b"oslo/lamp"]
        assert all([await each.is_idle() for each in readers])

    simulate(scene, tmp_path, HOMES, settings=PREFIXES)


@pytest.mark.parametrize("event", ["none", "kill", "replace the root", "replace a site"])
def test_two_homes_keep_their_retained_values_apart(tmp_path, event):
    async def scene(network, root, oslo, rome):
        for node in (oslo, rome):
            writer = await node.client("writer", will=(b"will", node.name.encode()))
            for topic in (b"door", b"up/meter", b"local/camera"):
                await writer.publish(topic, node.name.encode(), retain=True)
            writer.writer.close()
        await asyncio.sleep(3)
        if event == "kill":
            await oslo.stop(kill=True)
            await oslo.start()
        elif event != "none":
            root.contact = oslo.name
            await (root if "root" in event else oslo).replace()
        await asyncio.sleep(20)
        leaving = (b"door", b"will", b"up/meter")
        homes = (b"oslo", b"rome")
        assert await root.retained() == {b"%b/%b" % (home, each): b"hq." + home for home in homes for each in leaving}
        assert await rome.retained() == dict.fromkeys((*leaving, b"local/camera"), b"hq.rome")
        kept = leaving[:2] if event == "replace a site" else (*leaving, b"local/camera")
        assert await oslo.retained() == dict.fromkeys(kept, b"hq.oslo")

    simulate(scene, tmp_path, HOMES, settings=PREFIXES)


def test_a_new_node_does_not_take_one_homes_values_for_all(tmp_path):
    async def scene(network, root, oslo, rome, lab):
        await (await root.client("office")).publish(b"news", b"1", retain=True)
        network.latency_s[root.name, lab.name] = 0.5
        await lab.replace()
        await asyncio.sleep(20)
        assert await lab.retained() == {b"news": b"1"}

    simulate(scene, tmp_path, (*HOMES, "hq.lab"), settings=PREFIXES)


def test_each_nodes_acl_has_the_names_of_its_own_clients(tmp_path):
    replace(tmp_path / "acl", "topic readwrite lamp\ntopic write button\ntopic readwrite oslo/+\n")

    async def scene(network, root, oslo, rome):
        office = await root.client("office", b"#")
        home = await oslo.client("home", b"#", will=(b"secret", b"gone"))
        for topic in (b"oslo/button", b"oslo/lamp"):
            await office.publish(topic, topic)
            await office.message()
        assert await home.payloads(1) == [b"oslo/lamp"]
        for topic in (b"secret", b"button"):
            await home.publish(topic, topic)
        home.writer.close()
        assert (await office.message()).topic == b"oslo/button"
        assert await office.is_idle()

    simulate(scene, tmp_path, HOMES, files=(None, tmp_path / "acl"), settings=PREFIXES)


@pytest.mark.parametrize(("old", "new"), [(b"", b"oslo/"), (b"oslo/", b"bergen/"), (b"oslo/", b"")])
def test_a_crash_and_a_change_of_prefix_lose_no_message_and_rename_only_own_values(tmp_path, old, new):
    async def scene(network, root, site):
        office = await root.client("office")
        await office.publish(new + b"setting", b"set", retain=True)
        assert await (await site.client("absent", b"command", b"door")).ask(framed(0xE0)) is None
        witness = await site.client("witness", b"command", clean=True)
        await office.publish(old + b"command", b"theirs")
        assert await witness.payloads(1) == [b"theirs"]
        assert (await (await site.client("writer")).ask(publish(b"door", b"ours", 2, retain=True)))[0] == PUBREC
        await asyncio.sleep(0.1)
        for _ in range(2):
            await site.stop(kill=True)
            site.settings = site.settings._replace(prefix=new)
            await site.start()
        await office.publish(new + b"command", b"later")
        assert await (await site.client("absent")).payloads(3) == [b"theirs", b"ours", b"later"]
        await asyncio.sleep(10)
        assert (await site.retained()).items() >= {(b"setting", b"set"), (b"door", b"ours")}
        root.contact = site.name
        await root.replace()
        await asyncio.sleep(20)
        assert (await root.retained()).keys() - {old + b"door"} == {new + b"setting", new + b"door"}

    simulate(scene, tmp_path, HOMES[:2], settings={"hq.oslo": {"prefix": old}})


@pytest.mark.skipif(MOSQUITTO is None, reason="needs Debian's mosquitto")
@pytest.mark.long
def test_a_node_and_a_real_bridge_show_the_same_to_their_clients_and_to_the_hub(tmp_path):
    address = f"{HOST}:{free_port()}"
    hub = mqtt_node("hq", tmp_path, address)
    replace(tmp_path / "acl", "topic #\ntopic deny secret\n")
    options = ("--join", address, "--mqtt-prefix", "oslo/", "--mqtt-acl-file", str(tmp_path / "acl"))
    bridge = ("connection up", f"address {HOST}:{hub.port}", 'topic # both 1 "" rome/', "restart_timeout 1")
    sites = {
        b"oslo": mqtt_node("hq.oslo", tmp_path, f"{HOST}:{free_port()}", *options),
        b"rome": mosquitto("rome", tmp_path, f"acl_file {tmp_path / 'acl'}", *bridge),
    }

    async def main():
        async def client_of(broker, *patterns, **options):
            client = RawClient(*await asyncio.open_connection(HOST, broker.port))
            exits.callback(client.writer.close)
            assert await client.ask(connect("", clean=True, **options)) == (0x20, b"\0\0")
            if patterns:
                await client.subscribe(*patterns, options=0)
            return client

        async def seen(client, expected):
            """Read until all that is expected has come, and nothing else. A bridge repeats retained values."""
            got = set()
            while got != expected:
                got.add((await client.message())[:2])
                assert got <= expected

        async with hub, sites[b"oslo"], sites[b"rome"], contextlib.AsyncExitStack() as exits:
            office = await client_of(hub)
            for home, site in sites.items():
                await office.publish(home + b"/setting", home, retain=True)
                await seen(await client_of(site, b"setting"), {(b"setting", home)})
                lamp = await client_of(site, will=(b"will", home))
                for topic in (b"secret", b"door"):
                    await lamp.publish(topic, home, retain=True)
                lamp.writer.close()
            topics = (b"setting", b"door", b"will")
            at_the_hub = {(b"%b/%b" % (home, each), home) for home in sites for each in topics}
            await seen(await client_of(hub, b"#"), at_the_hub)
            for home, site in sites.items():
                await site.terminate()
                await site.start()
                await seen(await client_of(site, b"#"), {(each, home) for each in topics})
            await seen(await client_of(hub, b"#"), at_the_hub)

    asyncio.run(main())
