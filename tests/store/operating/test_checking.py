"""`causalcast check-store` says `ok` only if it has asked every site, and none has a problem."""

import re
import signal
from pathlib import Path

import pytest

from causalcast.cli.app import _run
from causalcast.store.operating import checking
from causalcast.store.operating.problems import IF_SET, IF_ZERO, LOST_WRITES, problems_of
from causalcast.store.server.monitoring.info_fields import BACKUP_FIELDS, CAUSAL_FIELDS
from harness.ports import free_port
from harness.store_sites import Cluster, redis_server, until

DOCS = Path(__file__).parents[3] / "docs"
BAD_DAY = {
    **dict.fromkeys(IF_SET, "1"),
    **dict.fromkeys(IF_ZERO, "0"),
    "backlog_bytes": "6",
    "backlog_limit": "10",
    "link0": "site=london,up=0,relayed_by=tokyo",
    "link1": "site=tokyo,up=1,lag_seconds=7.2,queued_bytes=9000000,stale_seconds=6",
}


@pytest.fixture
def check(capsys):
    def status_and_output(*arguments):
        status = _run(["check-store", *arguments])
        return status, capsys.readouterr().out

    return status_and_output


def test_every_problem_is_of_a_real_field_and_points_to_a_real_section():
    assert {*IF_SET, *IF_ZERO} <= {*CAUSAL_FIELDS, *BACKUP_FIELDS}
    found = list(problems_of(BAD_DAY))
    assert len(found) == len(IF_SET) + len(IF_ZERO) + 4
    for problem in (*found, LOST_WRITES, *problems_of({"loading": "1", "causal_conflict": "x"})):
        page, _, anchor = problem.page.partition("#")
        headings = re.findall(r"(?m)^#+ (.*)", (DOCS / page).read_text(encoding="utf-8"))
        assert anchor in {"", *(each.lower().replace(" ", "-") for each in headings)}


def test_a_slow_link_is_named_in_each_direction_and_a_long_one_is_not():
    texts = [each.text for each in problems_of({"link1": BAD_DAY["link1"]})]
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
        until(lambda: check(paris.url)[1].startswith("paris: cannot reach tokyo\n  Start tokyo"), "the lost link")


def test_what_is_no_site_is_no_pass(check):
    with redis_server() as port:
        assert "it is no site" in check(f"--port={port}")[1]
    status, output = check(f"redis://:secret@127.0.0.1:{free_port()}")
    assert (status, "is not checked" in output, "secret" in output) == (1, True, False)
    assert check("paris:6379") == (2, "")
