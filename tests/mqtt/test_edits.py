"""Edits of the password file and the ACL harm no client whose rights stay the same, and count as soon as is safe."""

import asyncio
import signal
import sys
from types import SimpleNamespace

import pytest

from causalcast import SecretError
from causalcast.mqtt.auth import edited_file, file_changes
from causalcast.mqtt.auth.access import MqttAccess
from harness.mqtt import mqtt_node, password_line
from harness.mqtt_packets import connect, framed
from harness.ports import HOST, free_port
from tests.mqtt import edits
from tests.mqtt.nodes import RawClient, login, play

RULES = "user archive\ntopic read #\ntopic deny secret\nuser meter\ntopic write #\n"
needs_inotify = pytest.mark.skipif(sys.platform != "linux", reason="needs inotify")


def users(*more):
    return "".join(map(password_line, ("archive", "meter", *more)))


def access_in(folder, *more):
    edits.replace(folder / "users", users(*more))
    edits.replace(folder / "acl", RULES)
    return MqttAccess(folder / "users", folder / "acl")


async def admits(node, user):
    return (await node.client("", clean=True, **login(user))).connack == b"\0\0"


@pytest.mark.parametrize("name", ["acl", "users"])
@pytest.mark.parametrize(
    ("way", "seconds", "platform"),
    [
        pytest.param(edits.redirect, 30, "linux", marks=needs_inotify),
        *(pytest.param(each, 6, "linux", marks=needs_inotify) for each in edits.WAYS),
        *((each, 6, "other") for each in edits.WAYS if each is not edits.recreate),
    ],
)
def test_the_same_rights_written_anew_harm_nobody(tmp_path, monkeypatch, name, way, seconds, platform):
    monkeypatch.setattr(file_changes, "sys", SimpleNamespace(platform=platform))

    async def scene(start):
        node = await start(access=access_in(tmp_path))
        archive = await node.client("archive", b"#", **login("archive"))
        meter = await node.client("meter", **login("meter"))
        writing = asyncio.create_task(way(tmp_path / name, RULES if name == "acl" else users(), seconds))
        for _ in range(seconds + edited_file.REST_S + 2):
            await asyncio.sleep(1)
            assert await admits(node, "meter")
            for topic in (b"secret", b"reading"):
                await meter.publish(topic, topic)
            assert await archive.payloads(1) == [b"reading"]
        await writing

    play(scene, tmp_path)


def test_in_place_a_new_user_and_its_rules_count_at_once_and_a_removal_after_a_rest(tmp_path):
    async def scene(start):
        node = await start(access=access_in(tmp_path, "old"))
        old = await node.client("old", **login("old"))
        archive = await node.client("archive", b"#", **login("archive"))
        (tmp_path / "users").write_text(users("new"))
        (tmp_path / "acl").write_text(RULES.replace("meter", "new"))
        await (await node.client("new", **login("new"))).publish(b"t", b"first")
        assert await archive.payloads(1) == [b"first"]
        await asyncio.sleep(edited_file.REST_S + 2)
        assert await old.ask(framed(0xC0)) is None
        await (await node.client("meter", **login("meter"))).publish(b"t", b"forbidden")
        assert await archive.is_idle()

    play(scene, tmp_path)


@pytest.mark.parametrize(
    ("old", "new", "allowed", "forbidden"),
    [
        ("user u\ntopic write a/1", "user u\ntopic write a/#", "a/1 a/2", "b"),
        ("user u\ntopic read a/#", "user u\ntopic readwrite a/#", "a/1", "b"),
        ("pattern write %u/1", "pattern write %u/#", "u/1 u/2", "b"),
        ("user u\ntopic a/1", "user u\ntopic a/#\ntopic deny a/3", "a/1 a/2", "a/3"),
        ("pattern %u/1", "pattern %u/#\npattern deny %u/3", "u/1 u/2", "u/3"),
        ("user u\ntopic a/#\ntopic deny a/3", "user u\ntopic #", "a/1 b", "a/3"),
        ("pattern a/#\npattern deny a/3", "pattern #", "a/1 b", "a/3"),
        ("pattern a/#\npattern deny a/3", "pattern #\npattern deny c", "a/1 b", "a/3 c"),
        ("user u\ntopic #\ntopic deny a/3", "user u\ntopic #\ntopic deny a", "a", "a/3"),
    ],
)
def test_a_rule_that_is_widened_in_place_counts_at_once_and_every_deny_stays(tmp_path, old, new, allowed, forbidden):
    async def scene(start):
        edits.replace(tmp_path / "acl", f"{old}\nuser office\ntopic #\n")
        edits.replace(tmp_path / "users", users("office", "u"))
        node = await start(access=MqttAccess(tmp_path / "users", tmp_path / "acl"))
        office = await node.client("office", b"#", **login("office"))
        writer = await node.client("writer", **login("u"))
        (tmp_path / "acl").write_text(f"{new}\nuser office\ntopic #\n")
        await asyncio.sleep(2)
        for topic in f"{forbidden} {allowed}".encode().split():
            await writer.publish(topic, topic)
        assert await office.payloads(len(allowed.split())) == allowed.encode().split()

    play(scene, tmp_path)


@pytest.mark.parametrize("mode", [0o600, 0o644])
@pytest.mark.parametrize("new", ["another", users()], ids=["one password", "hashes"])
@pytest.mark.parametrize("way", edits.WAYS[:2])
def test_a_replaced_single_password_disconnects_its_clients(tmp_path, way, new, mode):
    path = tmp_path / "password"

    async def scene(start):
        edits.replace(path, "first")
        node = await start(access=MqttAccess(path))
        device = await node.client("device", password=b"first")
        path.write_text("fir")  # the same password, written in two steps
        await asyncio.sleep(3)
        path.write_text("first\n")
        await asyncio.sleep(edited_file.REST_S)
        assert await device.is_idle()
        await way(path, new, 0)
        path.chmod(mode)
        await asyncio.sleep(edited_file.REST_S + 2)
        assert await device.ask(framed(0xC0)) is None
        assert (await node.client("device", password=b"first")).connack != b"\0\0"
        shown = {"password": b"another"} if new == "another" else login("meter")
        assert await (await node.client("new", **shown)).is_idle()

    play(scene, tmp_path)


def test_a_pattern_without_a_placeholder_warns_and_applies(tmp_path, caplog):
    (tmp_path / "acl").write_text("pattern homes/%u/#\npattern read ids/%c\n")
    MqttAccess(acl_file=tmp_path / "acl")
    assert not caplog.text
    (tmp_path / "acl").write_text("pattern homes/%u/#\npattern read news\npattern #\n")
    assert MqttAccess(acl_file=tmp_path / "acl").acl.rights("ada", "c").allow({b"read"}, b"news")
    assert "acl, line 2 and 1 more: a `pattern` without %u or %c applies to every client" in caplog.text


def test_hashes_that_all_can_read_only_warn(tmp_path, caplog):
    async def scene(start):
        node = await start(access=access_in(tmp_path))
        (tmp_path / "new").write_text(users("new"))
        (tmp_path / "new").chmod(0o644)
        (tmp_path / "new").replace(tmp_path / "users")
        assert [await admits(node, each) for each in ("meter", "new")] == [True, True]
        node.access = MqttAccess(tmp_path / "users")
        await node.crash()
        assert await admits(node, "new")

    play(scene, tmp_path)
    assert caplog.text.count(f"all users can read the hashes: run `chmod 600 {tmp_path / 'users'}`") == 2


@pytest.mark.parametrize(("text", "mode"), [("one password", 0o644), (users(), 0o666)], ids=["readable", "writable"])
def test_a_node_does_not_start_with_a_password_that_all_can_read_or_users_that_all_can_write(tmp_path, text, mode):
    (tmp_path / "users").write_text(text)
    (tmp_path / "users").chmod(mode)
    with pytest.raises(SecretError, match="open to all users"):
        MqttAccess(tmp_path / "users")


@pytest.mark.parametrize("how", ["rename", pytest.param("two renames", marks=needs_inotify), "link", "reload"])
def test_a_complete_file_revokes_at_once(tmp_path, how):
    async def scene(start):
        for name in ("1", "2"):
            (tmp_path / name).mkdir()
        (tmp_path / "data").symlink_to("1")
        path = tmp_path / "data" / "users"
        node = await start(access=access_in(path.parent, "removed", "changed"))
        same, *revoked = [await node.client(each, **login(each)) for each in ("meter", "removed", "changed")]
        text = users() + password_line("changed", "another")
        if how == "reload":
            path.write_text(text)
            node.server.reload()
        elif how == "link":
            edits.replace(tmp_path / "2" / "users", text)
            edits.replace(tmp_path / "2" / "acl", RULES)
            (tmp_path / "next").symlink_to("2")
            (tmp_path / "next").replace(path.parent)
        else:
            for _ in range(1 if how == "rename" else 2):
                edits.replace(path, text)
        assert [await admits(node, each) for each in ("removed", "changed", "meter")] == [False, False, True]
        assert await same.is_idle()
        assert [await each.ask(framed(0xC0)) for each in revoked] == [None, None]

    play(scene, tmp_path)


@pytest.mark.parametrize("stays_open", [True, False])
def test_an_edit_without_end_delays_a_removal_only_for_a_while(tmp_path, limits, stays_open):
    limits(edited_file, LONGEST_EDIT_S=20)

    async def scene(start):
        node = await start(access=access_in(tmp_path, "old"))
        with (tmp_path / "users").open("w") as file:
            print(users(), file=file, flush=True)
            for _ in range(5):
                await asyncio.sleep(5)
                if not stays_open:
                    (tmp_path / "users").write_text(users())
            assert not await admits(node, "old")

    play(scene, tmp_path)


def test_the_command_reloads_at_sighup(tmp_path):
    async def main():
        edits.replace(tmp_path / "users", users("old"))
        options = ("--mqtt-password-file", str(tmp_path / "users"))
        async with mqtt_node("hq", tmp_path, f"{HOST}:{free_port()}", *options) as node:
            old, meter = [RawClient(*await asyncio.open_connection(HOST, node.port)) for _ in range(2)]
            for client, user in ((old, "old"), (meter, "meter")):
                assert await client.ask(connect(user, **login(user))) == (0x20, b"\0\0")
            ending = asyncio.create_task(old.read())
            while not ending.done():  # the file never rests, so only the signal can make it count
                (tmp_path / "users").write_text(users())
                node.send_signal(signal.SIGHUP)
                await asyncio.wait([ending], timeout=2)
            assert await ending is None
            assert await meter.ask(framed(0xC0)) == (0xD0, b"")
            meter.writer.close()

    asyncio.run(main())
