"""Mosquitto's files of passwords and ACLs: their formats, what they cover, and changes while the node runs."""

import asyncio
import ssl
import threading

import pytest

from causalcast import SecretError
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.auth.acl import READ, WRITE, TopicAcl
from causalcast.mqtt.auth.passwords import PasswordHash, parse_passwords
from causalcast.support.client_tls import renewing_context
from harness.mqtt import password_line as line
from harness.mqtt_packets import connect, framed, publish
from tests.mqtt import edits
from tests.mqtt.nodes import PUBACK, PUBREC, PUBREL, login, play
from tests.runtime.certificates import Files

ACL = """# the sensors
topic read public/#
user boss
topic #
topic deny private room
pattern readwrite of/%u/#
pattern deny of/%u/key
pattern write id/%c
"""


USERS = line("boss") + line("ann")


def access_in(folder, users=USERS, acl=ACL, encoding="utf-8", **options):
    (folder / "users").touch(0o600)
    (folder / "users").write_text(users, encoding, newline="\r\n")
    (folder / "acl").write_text(acl, encoding, newline="\r\n")
    return MqttAccess(folder / "users", folder / "acl", **options)


@pytest.mark.parametrize(
    ("user", "client", "topic", "rights"),
    [
        ("", "c", "public/news", "r"),
        ("ann", "c", "public/news", ""),
        ("boss", "c", "of/boss/key", "rw"),
        ("boss", "c", "private room", ""),
        ("boss", "c", "$SYS/x", ""),
        ("ann", "c", "of/ann", "rw"),
        ("ann", "c", "of/ann/key", ""),
        ("ann", "c", "of/bob/x", ""),
        ("", "c", "of//x", ""),
        ("", "c", "id/c", "w"),
        ("ann", "#", "id/c", ""),
        ("ann", "c/d", "id/c/d", ""),
        ("+", "c", "of/bob/x", ""),
        ("%c", "bob", "of/bob/x", ""),
    ],
)
def test_the_rules_of_an_acl(user, client, topic, rights):
    found = TopicAcl(ACL.encode()).rights(user, client)
    assert [found.allow(each, topic.encode()) for each in (READ, WRITE)] == ["r" in rights, "w" in rights]


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ({"users": USERS + "bob:hunter2"}, "users: line 3 is not USER:HASH"),
        ({"users": "ann:hunter2\nbob:hunter2"}, "line 1 is not"),
        ({"users": USERS[:40]}, "line 1 has a hash"),
        ({"users": "bob:$argon2id$v=19$hunter2"}, "line 1 .*argon2id"),
        ({"users": USERS + USERS}, "line 3 repeats"),
        ({"users": USERS.replace("$101$", "$999999999$")}, "line 1 .* iterations"),
        ({"acl": "\ntopic raed a"}, "acl: line 2"),
        ({"acl": "topic a/#/b"}, "acl: line 1"),
        ({"acl": "user"}, "acl: line 1"),
        ({"acl": "topic deny küche", "encoding": "latin-1"}, "line 1 is not UTF-8"),
    ],
)
def test_a_damaged_file_names_its_line_and_no_password(tmp_path, files, words):
    with pytest.raises(SecretError, match=words) as raised:
        access_in(tmp_path, **files)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("password", [b"a:b", b"#x", b"x:$y$z", b" two\nlines"])
def test_one_password_may_have_any_signs(password):
    for end in (b"", b"\n", b" \t\r\n \n"):
        assert parse_passwords(password + end) == password


@pytest.mark.parametrize(("encoding", "allow_anonymous"), [("utf-8-sig", False), ("utf-16", True)])
def test_a_user_needs_its_own_password_and_owns_its_session(tmp_path, encoding, allow_anonymous):
    async def scene(start):
        node = await start(access=access_in(tmp_path, encoding=encoding, allow_anonymous=allow_anonymous))
        for user, password in ((b"ann", b"boss"), (b"nobody", b"boss"), (b"ann", b""), (b"", b"boss")):
            assert (await node.client("c", user=user, password=password)).connack == b"\0\5"
        assert (await node.client("c")).connack[1] == (0 if allow_anonymous else 5)
        assert (await node.client("c", **login("boss"))).connack == b"\0\0"
        await node.crash()
        for clean in (True, False):
            assert (await node.client("c", clean=clean, **login("ann"))).connack == b"\0\0"
        assert (await node.client("c", **login("boss"))).connack == b"\1\0"

    play(scene, tmp_path)


def test_a_slow_hash_holds_up_nobody_and_no_packet_passes_it(tmp_path, monkeypatch):
    async def scene(start):
        node = await start(access=access_in(tmp_path))
        boss = await node.client("boss", b"#", **login("boss"))
        begun = threading.Event()
        answered = threading.Event()
        monkeypatch.setattr(PasswordHash, "matches", lambda *_: begun.set() or answered.wait(30))
        ann = await node.dial()
        ann.send(connect("ann", **login("ann")) + publish(b"of/ann", b"early", 0))
        assert await asyncio.to_thread(begun.wait, 30)
        assert await boss.ask(framed(0xC0)) == (0xD0, b"")
        answered.set()
        assert await boss.payloads(1) == [b"early"]

    play(scene, tmp_path)


def test_the_acl_covers_publications_wills_and_retained_and_queued_messages(tmp_path):
    async def scene(start):
        node = await start(access=access_in(tmp_path))
        boss = await node.client("boss", **login("boss"))
        await boss.publish(b"plans", b"secret", retain=True)
        await boss.subscribe(b"command")
        new = await node.client("new", will=(b"command", b"open"), properties=b"", **login("ann"))
        assert await new.ask(publish(b"command", b"open", properties=b"")) == (PUBACK, b"\0\1\x87")
        new.writer.close()
        ann = await node.client("ann", b"#", **login("ann"))
        await ann.publish(b"command", b"open")
        await boss.publish(b"plans", b"secret")
        assert all([await each.is_idle() for each in (ann, boss)])
        await boss.ask(publish(b"of/ann/a", b"on its way", 2))
        flying = await ann.message()
        ann.writer.close()
        for topic in (b"of/ann/a", b"of/ann/b"):
            await boss.publish(topic, topic)
        (tmp_path / "acl").write_text(ACL + "pattern deny of/%u/a")
        node.server.reload()
        ann = await node.client("ann", **login("ann"))
        assert await ann.read() == (PUBREL, flying.number.to_bytes(2))
        assert await ann.payloads(1) == [b"of/ann/b"]

    play(scene, tmp_path)


@pytest.mark.parametrize("damaged", ["users", "acl"])
def test_a_damaged_file_admits_nobody_until_it_is_mended_and_a_removed_user_is_disconnected(tmp_path, caplog, damaged):
    async def scene(start):
        node = await start(access=access_in(tmp_path))
        boss = await node.client("boss", b"#", **login("boss"))
        ann = await node.client("ann", **login("ann"))
        (tmp_path / damaged).write_text("boss")
        node.server.reload()
        assert (await node.client("more", **login("boss"))).connack == b"\0\3"
        await ann.publish(b"command", b"forbidden")
        await ann.publish(b"of/ann", b"allowed")
        assert await boss.payloads(1) == [b"allowed"]
        access_in(tmp_path, line("boss") + line("bob"))
        assert await ann.read() is None
        assert (await node.client("ann", **login("ann"))).connack == b"\0\5"
        assert (await node.client("ann", **login("bob"))).connack == b"\0\0"
        assert await boss.is_idle()

    play(scene, tmp_path)
    assert f"admits no further client: {tmp_path / damaged}: line 1" in caplog.text


@pytest.mark.parametrize("text", ["# users go here", "#", "#users\n#here", "\n  # none yet", "#ann:$7$101$x$y"])
def test_a_file_with_only_comments_admits_nobody(tmp_path, text):
    async def scene(start):
        node = await start(access=access_in(tmp_path, text))
        assert (await node.client("c", password=(tmp_path / "users").read_bytes().rstrip())).connack == b"\0\5"

    play(scene, tmp_path)


@pytest.mark.parametrize(
    ("users", "shown", "user"),
    [
        (None, {}, "sensor"),
        (None, login("boss"), "sensor"),
        ("boss", login("boss"), "sensor"),
        ("secret", login("boss"), None),
        (USERS, login("ann"), "ann"),
        (USERS, {}, None),
        (USERS, {"user": b"boss", "password": b"wrong"}, None),
    ],
    ids=["no name", "a claim", "one password", "not that one", "own password", "no password", "wrong password"],
)
def test_the_certificate_names_the_user_unless_a_password_does(tmp_path, users, shown, user):
    files = Files(tmp_path / "tls")
    server, device = files.tls("localhost"), files.tls("sensor", common=True)
    context = ssl.create_default_context(cafile=server.authority)
    context.load_cert_chain(device.certificate, device.key)

    async def scene(start):
        access_in(tmp_path, users or USERS)
        access = MqttAccess(users and tmp_path / "users", tmp_path / "acl")
        node = await start(access=access, tls=renewing_context(server.certificate, server.key, server.authority))
        client = await node.dial(ssl=context, server_hostname="localhost")
        assert ((await client.ask(connect("c", **shown)))[1] == b"\0\0") == (user is not None)
        if user is not None:
            await client.subscribe(b"#")
            client.send(b"".join(publish(b"of/" + each, each, 0) for each in (b"boss", b"ann", b"sensor")))
            assert await client.payloads(1) == [user.encode()]
            assert await client.is_idle()

    play(scene, tmp_path)


@pytest.mark.parametrize("has_acl", [False, True])
@pytest.mark.parametrize("password", [None, b"shared"])
def test_a_certificate_of_another_name_keeps_the_session_unless_rights_rest_on_the_name(tmp_path, has_acl, password):
    files = Files(tmp_path / "tls")
    server = files.tls("localhost")

    async def scene(start):
        access_in(tmp_path, "shared", "pattern #")
        access = MqttAccess(password and tmp_path / "users", tmp_path / "acl" if has_acl else None)
        node = await start(access=access, tls=renewing_context(server.certificate, server.key, server.authority))
        for name, is_present in (("pump-2026", False), ("pump-2027", not has_acl)):
            device = files.tls(name, common=True)
            context = ssl.create_default_context(cafile=server.authority)
            context.load_cert_chain(device.certificate, device.key)
            client = await node.dial(ssl=context, server_hostname="localhost")
            assert await client.ask(connect("pump", password=password)) == (0x20, bytes([is_present, 0]))
            await node.crash()

    play(scene, tmp_path)


@pytest.mark.parametrize("ending", ["keep-alive", "crash"])
@pytest.mark.parametrize(("rule", "state"), [("", b"Online"), ("user ann\ntopic deny lamp", b"Offline")])
def test_a_device_that_returns_under_a_new_user_is_not_left_offline_by_its_old_will(tmp_path, ending, rule, state):
    """A user that may not write the topic cannot withdraw another's will."""

    async def scene(start):
        async def retained():
            await asyncio.sleep(10)
            return await (await node.client("", b"lamp", clean=True, **login("boss"))).payloads(1)

        node = await start(access=access_in(tmp_path, acl=f"pattern #\n{rule}"))
        for user, keep_alive in (("boss", 2), ("ann", 0)):
            will = (b"lamp", b"Offline")
            lamp = await node.client("lamp", clean=user == "ann", will=will, keep_alive=keep_alive, **login(user))
            await lamp.publish(b"lamp", b"Online", retain=True)
        if ending == "crash":
            assert await lamp.ask(framed(0xE0)) is None  # so only the old will can be due
            await node.crash()
        assert await retained() == [state]
        if ending == "keep-alive":
            lamp.writer.close()
            assert await retained() == [b"Offline"]

    play(scene, tmp_path)


def test_two_users_with_one_client_id_share_nothing_also_across_a_crash(tmp_path):
    async def scene(start):
        node = await start(access=access_in(tmp_path, acl="pattern #"))
        await node.client("c", b"t", **login("boss"))
        for _ in range(2):  # the second time, both repeat a publication that the node has
            boss = await node.client("w", **login("boss"))
            ann = await node.client("w", **login("ann"))
            for client, payload in ((boss, b"1"), (ann, b"2")):
                assert (await client.ask(publish(b"t", payload, 2)))[0] == PUBREC
            await node.crash()
        assert await (await node.client("c", clean=True, **login("ann"))).is_idle()
        boss = await node.client("c", **login("boss"))
        assert await boss.payloads(2) == [b"1", b"2"]
        assert await boss.is_idle()

    play(scene, tmp_path)


def test_a_device_keeps_its_session_when_users_are_introduced_or_abolished(tmp_path):
    async def scene(start):
        node = await start()
        await node.client("c")
        for node.access in (access_in(tmp_path), MqttAccess()):
            await node.crash()
            assert (await node.client("c", **login("ann"))).connack == b"\1\0"

    play(scene, tmp_path)


@pytest.mark.parametrize("users", [None, "one-password-for-all"])
@pytest.mark.parametrize("rule", ["user admin\ntopic #", "pattern of/%u/#"])
def test_an_acl_that_names_users_needs_listeners_that_check_names(tmp_path, users, rule):
    async def scene(start):
        edits.replace(tmp_path / "users", users or "")
        edits.replace(tmp_path / "acl", rule)
        with pytest.raises(SecretError, match="checks no user names"):
            await start(access=MqttAccess(users and tmp_path / "users", tmp_path / "acl"))

    play(scene, tmp_path)


def test_an_edit_that_names_users_lets_no_unchecked_client_claim_one(tmp_path):
    async def scene(start):
        edits.replace(tmp_path / "acl", "pattern public/#")
        node = await start(access=MqttAccess(None, tmp_path / "acl"))
        early = await node.client("early", b"#", **login("admin"))
        edits.replace(tmp_path / "acl", "user admin\ntopic #")
        late = await node.client("late", **login("admin"))
        assert late.connack != b"\0\0"
        await asyncio.sleep(10)
        for topic in b"private/a", b"public/a":
            await early.publish(topic, topic)
        assert await early.payloads(1) == [b"public/a"]
        assert "checks no user names" in node.access.lockout()

    play(scene, tmp_path)
