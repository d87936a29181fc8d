"""A member reports a certificate's end in time: in its log, its status and its metrics."""

import asyncio
import ssl
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
import trustme
from cryptography import x509

import causalcast
from causalcast.runtime.metrics import GroupCollector
from causalcast.support import certificates
from causalcast.support.certificates import CHECK_S, CertificateFiles, CertificateWatch
from harness.ports import free_address
from harness.processes import running
from tests import clock
from tests.cli.command import COMMAND
from tests.cli.in_process import invoke
from tests.runtime.contract.scene import SYSTEMS
from tests.runtime.transport.certificates import issue
from tests.waiting import wait_until


@pytest.mark.parametrize("stack", SYSTEMS)
def test_a_member_warns_once_before_the_end_and_once_after_it_until_the_renewal(stack, tmp_path, monkeypatch, caplog):
    authority = trustme.CA()
    end = datetime.now(UTC) + timedelta(100)

    async def look(group, day):
        monkeypatch.setattr(certificates, "time", SimpleNamespace(time=lambda: time.time() + day * 86_400))
        caplog.clear()
        await asyncio.sleep(2.5 * CHECK_S)
        warning = group.status().certificate_due
        metrics = {each.name: each.value for family in GroupCollector(group).collect() for each in family.samples}
        assert metrics["causalcast_certificate_due"] == bool(warning)
        assert caplog.messages == [f"r: {warning} (group default)"] * bool(warning)
        return warning

    async def main():
        tls = issue(tmp_path, "r", authority, not_after=end)
        async with causalcast.open("r", listen="127.0.0.1:0", stack=stack, tls=tls) as group:
            assert group.status().certificate_expires_at == int(end.timestamp())
            assert await look(group, day=85) == ""
            assert f"{tls.certificate} expires at {end:%Y-%m-%d}" in await look(group, day=87)
            assert "expired" in await look(group, day=101)
            issue(tmp_path, "r", authority)
            assert await look(group, day=101) == ""

    clock.run(main())


def test_a_broker_reports_its_certificate_for_clients(tmp_path):
    tls = issue(tmp_path, "r", trustme.CA(), not_after=datetime.now(UTC) + timedelta(1))
    address = free_address()
    line = [COMMAND, "node", "r", "--stack=locamu", f"--listen={address}", f"--mqtt={free_address()}", "--no-journal"]
    with running([*line, f"--client-tls-certificate={tls.certificate}", f"--client-tls-key={tls.key}"]):
        wait_until(lambda: f"{tls.certificate} expires at" in invoke("status", address).stdout)


@pytest.mark.parametrize("year", [1999, 2049, 2050, 9999])
def test_the_first_end_in_a_chain_or_of_its_authority_counts(tmp_path, year):
    root = trustme.CA()
    life = {"not_before": datetime(1960, 1, 1, tzinfo=UTC), "not_after": datetime(year, 2, 3, 4, 5, 6, tzinfo=UTC)}
    leaf = root.issue_cert("r", **life)
    files = CertificateFiles(tmp_path / "chain", tmp_path / "authority")
    files.chain.write_bytes(b"Subject: r\n" + leaf.private_key_and_cert_chain_pem.bytes().replace(b"\n", b"\r\n"))
    unrelated = root.issue_cert("other", **life | {"not_after": datetime(1980, 1, 1, tzinfo=UTC)})
    files.authority.write_bytes(unrelated.cert_chain_pems[0].bytes() + root.cert_pem.bytes())
    end = min(life["not_after"], x509.load_pem_x509_certificate(root.cert_pem.bytes()).not_valid_after_utc)
    assert CertificateWatch([files]).check().expires_at == end.timestamp()


def test_a_truncated_certificate_gives_its_true_end_or_none(tmp_path):
    end = datetime(2040, 1, 1, tzinfo=UTC)
    file = Path(issue(tmp_path, "r", trustme.CA(), not_after=end).certificate)
    der = ssl.PEM_cert_to_DER_cert(file.read_text())
    found = set()
    for length in range(len(der)):
        file.write_text(ssl.DER_cert_to_PEM_cert(der[:length]))
        found.add(CertificateWatch([CertificateFiles(file)]).check().expires_at)
    assert found == {0, end.timestamp()}
