"""Members that know each other by certificates, and strangers that are turned away."""

import asyncio
import logging
import re
import ssl
from pathlib import Path

import pytest

import causalcast
from causalcast import Tls, TlsError
from tests.runtime.certificates import Files
from tests.runtime.cluster import DIALS_US, applications, run
from tests.runtime.internals import abort_connections, host_of, unidentified_of


async def until(condition: object, seconds: float = 10) -> None:
    async with asyncio.timeout(seconds):
        while not condition():  # type: ignore[operator]
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("common", [False, True], ids=["dns-name", "common-name"])
def test_members_talk_over_tls_across_broken_connections(tmp_path: Path, common: bool) -> None:
    files = Files(tmp_path)

    async def main() -> None:
        b = causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, tls=files.tls("b", common=common))
        async with b:
            peers = {"b": b.address}
            a = causalcast.open("a", listen="127.0.0.1:0", peers=peers, tls=files.tls("a", common=common))
            async with a, applications([a, b]) as (left, right):
                large = bytes(3_000_000)
                for number in range(100):
                    await a.broadcast(large if number == 50 else b"%d" % number)
                    await b.broadcast(b"%d" % number)
                    if number == 50:
                        abort_connections(host_of(b).mesh)
                await left.until_delivered(100)
                await right.until_delivered(100)
                assert right.delivered[50].message.payload == large

    run(main())


@pytest.mark.parametrize(
    ("shown", "why"),
    [
        ("c", "shows a certificate of c"),
        ("stranger", "cannot be reached"),
        ("nobody", "use TLS at all members or at none"),
    ],
)
def test_whoever_cannot_show_who_it_is_is_turned_away(tmp_path: Path, shown: str, why: str) -> None:
    """A member with another member's certificate, one of another authority, one without TLS: each dials `b`."""
    files = Files(tmp_path)
    other = {"c": files.tls("c"), "stranger": Files(tmp_path / "else").tls("a"), "nobody": None}[shown]

    async def main() -> None:
        async with causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, tls=files.tls("b")) as b:
            async with causalcast.open("a", listen="127.0.0.1:0", peers={"b": b.address}, tls=other) as a:
                await until(lambda: a.links()[0].reason is not None)
                reason = a.links()[0].reason
                assert reason is not None
                assert re.search(why, reason), reason
                assert not a.links()[0].connected
                assert not b.links()[0].connected
                assert unidentified_of(host_of(b).mesh) == []
            async with causalcast.open("a", listen="127.0.0.1:0", peers={"b": b.address}, tls=files.tls("a")) as a:
                await until(lambda: a.links()[0].connected)

    run(main())


def test_a_member_that_listens_under_a_false_name_is_not_spoken_to(tmp_path: Path) -> None:
    files = Files(tmp_path)

    async def main() -> None:
        async with (
            causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, tls=files.tls("c")) as b,
            causalcast.open("a", listen="127.0.0.1:0", peers={"b": b.address}, tls=files.tls("a")) as a,
        ):
            await a.broadcast(b"secret")
            await until(lambda: a.links()[0].reason is not None)
            assert a.links()[0].reason == "who calls itself 'b' shows a certificate of c"
            assert b.untaken == 0
            await a.close(0)

    run(main())


def test_bytes_that_are_no_tls_end_their_connection_only(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    files = Files(tmp_path)

    async def main() -> None:
        async with causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, tls=files.tls("b")) as b:
            host, port = host_of(b).mesh.address
            for data in (b"", b"GET / HTTP/1.0\r\n\r\n", bytes(range(256)) * 40):
                reader, writer = await asyncio.open_connection(host, port)
                writer.write(data)
                writer.write_eof()
                assert len(await reader.read()) < 100
                writer.close()
            async with causalcast.open("a", listen="127.0.0.1:0", peers={"b": b.address}, tls=files.tls("a")) as a:
                await until(lambda: a.links()[0].connected)

    with caplog.at_level(logging.WARNING, "asyncio"):
        run(main())
    assert not [record for record in caplog.records if record.name == "asyncio"]


def test_only_the_newest_tls_is_spoken(tmp_path: Path) -> None:
    assert Files(tmp_path).tls("a").context(server=True).minimum_version is ssl.TLSVersion.TLSv1_3


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda tls: Tls(tls.certificate, tls.key, "/nowhere/ca.pem"), "/nowhere/ca.pem cannot be read"),
        (lambda tls: Tls(tls.certificate, "/tmp", tls.authority), "/tmp cannot be read"),
        (lambda tls: Tls(tls.key, tls.key, tls.authority), "not a certificate and its key"),
        (lambda tls: Tls(tls.certificate, tls.certificate, tls.authority), "not a certificate and its key"),
        (lambda tls: Tls(tls.certificate, tls.key, tls.key), "no certificate of an authority"),
    ],
)
def test_files_that_no_tls_can_be_made_of(tmp_path: Path, spoil: object, words: str) -> None:
    tls = spoil(Files(tmp_path).tls("a"))  # type: ignore[operator]

    async def main() -> None:
        async with causalcast.open("a", listen="127.0.0.1:0", peers={}, tls=tls):
            pass

    with pytest.raises(TlsError, match=words):
        run(main())
