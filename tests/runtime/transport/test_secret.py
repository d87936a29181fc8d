"""Members with a shared secret refuse all others, and change it while they run."""

import asyncio
import os

import pytest

import causalcast
from causalcast import JoinError, SecretError
from causalcast.runtime.limits import HEARTBEAT_S
from causalcast.runtime.transport.secret import Secrets
from tests.clock import until
from tests.runtime.cluster import DIALS_US, applications, run
from tests.runtime.counters import counters

OLD, NEW = "the old secret....", "the new secret...."


def written(path, *lines):
    draft = path.with_suffix(".new")
    draft.touch(0o600)
    draft.write_text("\n".join(lines))
    return draft.replace(path)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "cptcast"])
@pytest.mark.parametrize(
    ("inside", "outside", "said"), [(OLD, NEW, "another secret"), (OLD, "none", "no secret"), ("none", OLD, "has none")]
)
def test_a_joiner_with_another_secret_or_none_is_told_so(tmp_path, caplog, stack, inside, outside, said):
    async def main():
        options = {"listen": "127.0.0.1:0", "stack": stack}
        async with causalcast.open("a", secret_file=written(tmp_path / "a", inside), **options) as a:
            file = None if outside == "none" else written(tmp_path / "b", outside)
            with pytest.raises(JoinError, match=said):
                await causalcast.open("b", join=a.address, secret_file=file, **options).__aenter__()
            assert not a.links()

    run(main())
    assert "a: refused a connection: 'b'" in caplog.text
    assert "secret...." not in caplog.text


@pytest.mark.parametrize("stack", ["tcb-dynamic", "cptcast"])
def test_a_group_takes_up_a_secret_and_changes_it_under_load(tmp_path, stack):
    async def main():
        files = {name: written(tmp_path / name, "none") for name in "ab"}
        options = {"listen": "127.0.0.1:0", "stack": stack, "compression": "always"}
        async with (
            causalcast.open("a", secret_file=files["a"], **options) as a,
            causalcast.open("b", secret_file=files["b"], join=a.address, **options) as b,
            applications([a, b]) as (_, heard),
        ):
            sent = []
            for lines in (("none", OLD), (OLD,), (OLD, NEW), (NEW,)):
                for file in files.values():
                    written(file, *lines)
                    for _ in range(6):
                        sent.append(b"%d" % len(sent) * 500)
                        await a.broadcast(sent[-1])
                        await asyncio.sleep(HEARTBEAT_S / 2)
            await heard.until_delivered(len(sent))
            assert heard.payloads("a") == sent
            assert a.status().saved_bytes > len(b"".join(sent)) / 2

    run(main(), 200)


def test_a_member_whose_secret_is_withdrawn_loses_its_standing_connection(tmp_path):
    async def main():
        async with counters() as group:
            a = await group.open("a", secret_file=written(tmp_path / "a", OLD))
            b = await group.open("b", a, secret_file=written(tmp_path / "b", OLD))
            written(tmp_path / "a", NEW)
            await until(lambda: "another secret" in (b.links()[0].reason or ""))
            a.send(b"private")
            await asyncio.sleep(3 * HEARTBEAT_S)
            assert not b.state
            written(tmp_path / "b", NEW)
            await until(lambda: b.state)

    run(main(), 60)


@pytest.mark.parametrize("stack", ["tcb", "vcube-tree"])
@pytest.mark.parametrize(("wrong", "said"), [(OLD, "another secret"), ("none", "secret")])
def test_fixed_members_prove_it_too(tmp_path, stack, wrong, said):
    async def main():
        options = {"listen": "127.0.0.1:0", "stack": stack}
        async with (
            causalcast.open("b", peers={"a": DIALS_US}, secret_file=written(tmp_path / "b", wrong), **options) as b,
            causalcast.open("a", peers={"b": b.address}, secret_file=written(tmp_path / "a", NEW), **options) as a,
            applications([a, b]) as (_, heard),
        ):
            await a.broadcast(b"hello")
            await until(lambda: said in (a.links()[0].reason or ""))
            await asyncio.sleep(3 * HEARTBEAT_S)
            assert not heard.delivered
            written(tmp_path / "b", NEW)
            await heard.until_delivered(1)

    run(main(), 60)


@pytest.mark.parametrize(
    ("lines", "mode", "said"),
    [((), 0o600, "at least 16"), (("hunter2",), 0o600, "at least 16"), ((NEW,), 0o644, "chmod 600"),
     ([NEW + each for each in "12345"], 0o600, "more than 4"), (("# " + NEW, "#" + OLD), 0o600, "only comments"),
     (("-----BEGIN PRIVATE KEY-----", NEW, "-----END PRIVATE KEY-----"), 0o600, "PEM format")],
)  # fmt: skip
def test_a_file_that_cannot_be_used_is_refused_at_the_start_and_passed_over_later(tmp_path, caplog, lines, mode, said):
    secrets = Secrets(written(tmp_path / "s", OLD), "a")
    written(tmp_path / "s", *lines).chmod(mode)
    with pytest.raises(SecretError, match=said) as raised:
        Secrets(tmp_path / "s", "a")
    assert secrets.current() == {OLD.encode()}
    assert said in caplog.text
    assert not any(line in caplog.text + str(raised.value) for line in lines)


def test_a_comment_is_no_secret_in_a_file_or_in_an_argument_of_several_lines(tmp_path):
    lines = "# Ansible managed", "#", f"  #{OLD}", NEW, "# -----BEGIN of the rest", "# 5", ""
    assert Secrets(written(tmp_path / "s", *lines), "a").current() == {NEW.encode()}
    assert Secrets(None, "a", "\n".join(lines).encode()).current() == {NEW.encode()}
    with pytest.raises(SecretError, match="PEM format"):
        Secrets(None, "a", f"-----BEGIN PRIVATE KEY-----\n{NEW}\n-----END PRIVATE KEY-----".encode())


@pytest.mark.parametrize("comment", ["# Ansible managed", "  # Ansible managed"])
def test_a_byte_order_mark_makes_no_secret_of_a_comment(tmp_path, comment):
    file = written(tmp_path / "s", NEW)
    file.write_text(f"{comment}\n{NEW}\n", "utf-8-sig")
    assert Secrets(file, "a").current() == Secrets(None, "a", file.read_bytes()).current() == {NEW.encode()}


def test_an_argument_of_one_line_may_begin_like_a_comment():
    assert Secrets(None, "a", f"#{NEW}\n".encode()).current() == {f"#{NEW}".encode()}


def test_a_secret_from_a_pipe_is_read_once():
    read, write = os.pipe()
    os.write(write, NEW.encode())
    os.close(write)
    assert Secrets(f"/dev/fd/{read}", "a").current() == {NEW.encode()}
    os.close(read)


@pytest.mark.parametrize(
    ("host", "lines", "exposed"),
    [
        ("0.0.0.0", ("none",), True),
        ("0.0.0.0", ("none", NEW), True),
        ("0.0.0.0", (NEW,), False),
        ("127.0.0.1", (), False),
    ],
)
def test_a_member_that_anyone_can_join_says_so(tmp_path, caplog, host, lines, exposed):
    async def main():
        file = written(tmp_path / "s", *lines) if lines else None
        async with causalcast.open("a", listen=f"{host}:0", secret_file=file) as a:
            assert bool(a.status().exposure) == ("anyone who reaches" in caplog.text) == exposed

    run(main())


@pytest.mark.parametrize("mode", [None, 0o640])
def test_no_file_of_a_journal_is_more_open_than_the_journal_which_begins_private(tmp_path, mode):
    async def main():
        for _ in range(2):
            async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j") as a:
                await a.broadcast(b"private")
                await a.commit()
                modes = {each.name: each.stat().st_mode & 0o777 for each in tmp_path.iterdir()}
            if mode:
                (tmp_path / "j").chmod(mode)
        assert modes == dict.fromkeys(("j", "j-wal", "j-tail", "j-lock"), mode or 0o600)

    before = os.umask(0o022)
    try:
        run(main())
    finally:
        os.umask(before)
