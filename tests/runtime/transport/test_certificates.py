"""Certificates as operators have them: expired, renewed, for servers only, from an intermediate authority."""

import logging
import re
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from unittest import mock

import pytest
import trustme
from cryptography import x509

import causalcast
from tests import clock
from tests.clock import until
from tests.runtime.cluster import DIALS_US
from tests.runtime.transport.certificates import issue

EXPIRED = {"not_after": datetime(2001, 1, 1, tzinfo=UTC)}


def faulty(folder, name, authority, fault):
    if fault == "has expired":
        return issue(folder, name, authority, **EXPIRED)
    if fault == "is not valid yet":
        return issue(folder, name, authority, not_before=datetime(2999, 1, 1, tzinfo=UTC))
    if fault == "is not signed":
        return issue(folder, name, trustme.CA(), authority)
    usage = x509.ExtendedKeyUsageOID.SERVER_AUTH if name == "a" else x509.ExtendedKeyUsageOID.CLIENT_AUTH
    with mock.patch.object(x509, "ExtendedKeyUsage", return_value=x509.ExtendedKeyUsage([usage])):
        return issue(folder, name, authority)


@asynccontextmanager
async def link(a, b):
    """Yields a function for the state of the link that `a` dials."""
    async with (
        causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, stack="tcb", tls=b) as listener,
        causalcast.open("a", listen="127.0.0.1:0", peers={"b": listener.address}, stack="tcb", tls=a) as dialler,
    ):
        yield lambda: dialler.links()[0]


@pytest.mark.sampled(8)
@pytest.mark.parametrize("name", "ab")
@pytest.mark.parametrize("fault", ["has expired", "is not valid yet", "is not signed", "is for servers only"])
def test_a_faulty_certificate_is_named_and_its_renewal_needs_no_restart(tmp_path, run_on, caplog, name, fault):
    authority = trustme.CA()
    tls = {each: issue(tmp_path, each, authority) for each in "ab"} | {name: faulty(tmp_path, name, authority, fault)}

    async def main():
        async with link(**tls) as state:
            await until(lambda: state().reason)
            assert f"the certificate of {name} " in state().reason
            assert fault in state().reason
            await until(lambda: any(line.startswith("b: ") and fault in line for line in caplog.messages))
            issue(tmp_path, name, authority)
            await until(lambda: state().connected)

    run_on(main())
    assert not [record for record in caplog.records if record.name == "asyncio" and record.levelno > logging.INFO]


def test_a_new_authority_is_taken_up_and_half_written_files_are_not(tmp_path, caplog):
    old, new = trustme.CA(), trustme.CA()
    b = issue(tmp_path, "b", old)

    async def main():
        async with link(issue(tmp_path, "a", new), b) as state:
            b.key.write_bytes(b"")
            await until(lambda: "b: keeps its earlier certificate" in caplog.text)
            assert not state().connected
            issue(tmp_path, "b", new)
            await until(lambda: state().connected)

    clock.run(main())


@pytest.mark.parametrize(
    ("trusted", "signer", "works"), [("root", "ours", True), ("ours", "ours", True), ("ours", "theirs", False)]
)
def test_an_intermediate_authority_admits_its_own_certificates_only(tmp_path, trusted, signer, works):
    root = trustme.CA()
    by = {"root": root, "ours": root.create_child_ca(), "theirs": root.create_child_ca()}

    async def main():
        async with link(
            issue(tmp_path, "a", by[signer], by[trusted]), issue(tmp_path, "b", by["ours"], by[trusted])
        ) as state:
            await until(lambda: state().connected or state().reason)
            assert state().connected is works

    clock.run(main())


@pytest.mark.parametrize("name", "ab")
def test_a_member_without_tls_is_named(tmp_path, caplog, name):
    tls = {"a": None, "b": None, name: issue(tmp_path, name, trustme.CA())}

    async def main():
        async with link(**tls) as state:
            await until(lambda: "use TLS at all members or at none" in (state().reason or ""))
            await until(lambda: re.search("refused a connection: .*use TLS at all members or at none", caplog.text))
            assert not state().connected

    clock.run(main())
