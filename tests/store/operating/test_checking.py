"""`causalcast check-store` says `ok` only if it has asked every site, and none has a problem."""

import re
import signal
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import redis
import trustme

from causalcast.cli.app import _run
from causalcast.store.migration.servers import fields_of
from causalcast.store.operating import checking
from causalcast.store.operating.problems import LOST, NOW, TABLE, problems_of
from causalcast.store.server.monitoring.info_fields import BACKUP_FIELDS, CAUSAL_FIELDS
from causalcast.store.server.monitoring.machine import MachineFigures
from causalcast.support.certificates import CertificateFiles
from harness.ports import free_port
from harness.store_sites import Cluster, redis_server, until
from tests.store.server.peers.support import ask, store

DOCS = Path(__file__).parents[3] / "docs"
SLOW_LINK = "site=tokyo,up=1,lag_seconds=7.2,queued_bytes=9000000,stale_seconds=6"
BAD_DAYS = {
    "SiteNotReady": {"unready": "it waits"},
    "SiteUnfit": {"unready": "it waits", "unfit": "disk"},
    "WritesRefused": {"accepts_writes": "0", "write_refusal": "OOM"},
    "LinkDown": {"link0": "site=london,up=0,relayed_by=tokyo"},
    "SiteLags": {"link0": SLOW_LINK},
    "BacklogFilling": {"backlog_bytes": "6", "backlog_limit": "10"},
    "MemoryNearlyFull": {"used_memory": "95", "maxmemory": "100", "maxmemory_policy": "noeviction"},
    "DiskNearlyFull": {"disk_bytes": "100", "disk_free_bytes": "9"},
    "CertificateExpires": {"certificate_due": "1", "certificate_expires_at": "7200", NOW: "0"},
    "VoterGone": {"voters_gone": "1"},
    "SitesInConflict": {"causal_conflict": "x"},
    "DataDiffers": {"causal_difference": "x"},
    "WritesLost": {LOST: "1"},
    "ClocksOff": {"clocks_off": "1"},
    "HomeUnreachable": {"homes_unreachable": "1"},
    "HomesUnsettled": {"homes_settled": "0"},
    "PlaceUnreachable": {"places_unreachable": "1"},
    "PlaceIncomplete": {"places_incomplete": "1"},
    "PlaceChanging": {"places_changing": "1"},
    "PlaceBehind": {"places_wait_for": "paris"},
    "PlaceInConflict": {"places_in_conflict": "1"},
    "HomeMissing": {"missing_homes": "--home-for rq"},
    "SiteIsolated": {"isolated": "1"},
    "AnyoneCanJoin": {"causal_exposure": "x"},
    "BackupFailed": {"rdb_last_error": "x"},
    "BackupOld": {"rdb_last_save_time": "1", "rdb_changes_since_last_save": "1", NOW: "100000"},
}
"""For each alert, the fields of INFO at a site that has only this problem."""
OF_SILENT_SITES = {"SiteDown", "NoSite"}
REDIS_FIELDS = {"used_memory", "maxmemory", "maxmemory_policy"}


@pytest.fixture
def check(capsys):
    def status_and_output(*arguments):
        status = _run(["check-store", *arguments])
        return status, capsys.readouterr().out

    return status_and_output


def test_check_store_finds_every_problem_that_has_an_alert_and_no_other():
    names = [kind.alert.name.removeprefix("Causalcast") for kind in TABLE]
    assert set(names) == BAD_DAYS.keys() | OF_SILENT_SITES
    for name, info in BAD_DAYS.items():
        assert info.keys() <= {*CAUSAL_FIELDS, *BACKUP_FIELDS, *REDIS_FIELDS, LOST, NOW, "link0"}
        assert [each for each, kind in zip(names, TABLE, strict=True) if list(kind.find(info))] == [name]


def test_every_problem_has_a_tested_alert_a_real_section_and_no_harmful_remedy():
    tested = (DOCS.parent / "deploy/alerts_test.yaml").read_text(encoding="utf-8")
    for kind in TABLE:
        assert f"alertname: {kind.alert.name}\n" in tested
        page, _, anchor = kind.page.partition("#")
        headings = re.findall(r"(?m)^#+ (.*)", (DOCS / page).read_text(encoding="utf-8"))
        assert anchor in {"", *(each.lower().replace(" ", "-") for each in headings)}
        for advice in (kind.remedy, kind.alert.summary):
            assert "permanently lost" in advice or not re.search(r"(?i)\bevict\b|causal replace", advice)


@pytest.mark.parametrize(
    ("settings", "code"), [(("maxmemory", 1), "OOM"), (("min-replicas-to-write", 1), "NOREPLICAS")]
)
def test_a_site_says_that_it_refuses_writes_before_any_client_has_tried(settings, code):
    with store(names=["paris"]) as cluster:
        ask(cluster, "paris", "set", "a", 1)
        ask(cluster, "paris", "config", "set", *settings)
        info = fields_of(ask(cluster, "paris", "info", "everything").encode())
        assert f"refuses writes with -{code}" in [each.text for each in problems_of(info)]
        assert cluster["paris"].metrics()["accepts_writes"] == 0
        with pytest.raises(redis.ResponseError):
            cluster["paris"].client().set("b", 1)


def test_a_certificate_is_due_in_the_last_fifth_of_its_life_and_no_more_once_it_is_renewed(tmp_path):
    def issue(days_ago, days_left):
        now = datetime.now(UTC)
        leaf = authority.issue_cert("paris", not_before=now - timedelta(days_ago), not_after=now + timedelta(days_left))
        leaf.cert_chain_pems[0].write_to_path(files.chain)

    def problems():
        info = {name: str(value) for name, value in machine.causal_fields().items()}
        return [each.text for each in problems_of(info | {NOW: str(time.time())})]

    authority = trustme.CA()
    files = CertificateFiles(tmp_path / "paris.pem", tmp_path / "authority.pem")
    authority.cert_pem.write_to_path(files.authority)
    issue(80, 10)
    machine = MachineFigures(None, [files])
    assert problems() == ["one of its certificates expires in 240.0 hours"]
    for days_ago, days_left in ((0.5, 0.5), (300, 20)):
        issue(days_ago, days_left)
        assert problems() == []
    issue(2, -1)
    assert problems() == ["one of its certificates has expired"]
    files.chain.write_text("damaged")
    assert problems() == ["one of its certificates has expired"]


def test_a_disk_without_a_free_byte_is_a_problem_before_a_write_has_failed():
    with store(names=["paris"]) as cluster:
        cluster["paris"].disk.full = True
        info = fields_of(ask(cluster, "paris", "info", "everything").encode())
        assert [each.text for each in problems_of(info) if "port for sites" not in each.text] == [
            "the disk of its journal has only 0 bytes free"
        ]


def test_a_slow_link_is_named_in_each_direction_and_a_long_one_is_not():
    texts = [each.text for each in problems_of({"link1": SLOW_LINK})]
    assert texts == [
        "the link to tokyo is slow: a write has waited for 7 s, and 9,000,000 bytes wait",
        "the link from tokyo is slow: a write has been on its way for 6 s",
    ]
    assert not list(problems_of({"link0": "site=tokyo,up=1,lag_seconds=0.3,round_trip_ms=300,stale_seconds=0.2"}))


def test_it_finds_the_problem_of_a_site_that_was_only_named(tmp_path, check, monkeypatch):
    monkeypatch.setattr(checking, "ANSWER_S", 2)
    with Cluster(tmp_path, direct=True) as cluster:
        paris = cluster.add("paris")
        tokyo = cluster.add("tokyo", "--set=dbfilename=tokyo.rdb")
        until(lambda: check(f"--port={paris.port}") == (0, "ok\n"), "a healthy store")
        assert check(paris.url, tokyo.url) == (0, "ok\n")

        (tmp_path / "tokyo.rdb").mkdir()
        tokyo.client.bgsave()
        until(lambda: check(paris.url)[1].startswith("tokyo: its last backup has failed"), "the failed backup")

        tokyo.process.send_signal(signal.SIGSTOP)
        status, output = check(paris.url)
        assert status == 1
        assert re.search("tokyo: is not checked|paris: cannot reach tokyo", output)
        tokyo.kill()
        until(lambda: check(paris.url)[1].startswith("paris: cannot reach tokyo\n  Start that site"), "the lost link")


def test_what_is_no_site_is_no_pass(check):
    with redis_server() as port:
        assert "it is no site" in check(f"--port={port}")[1]
    status, output = check(f"redis://:secret@127.0.0.1:{free_port()}")
    assert (status, "is not checked" in output, "secret" in output) == (1, True, False)
    assert check("paris:6379") == (2, "")
