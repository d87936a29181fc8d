"""Under its defaults, a command forgets nothing and opens nothing to other users."""

import json
import os
import socket
import stat
import subprocess

import pytest

from harness.mqtt_packets import connect as mqtt_connect
from harness.node import COMMAND
from harness.ports import HOST, free_port
from harness.processes import running
from tests.audit.logs import PAIR
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.waiting import wait_until


def ask(port, request):
    try:
        with socket.create_connection((HOST, port), 30) as connection:
            connection.sendall(request)
            return connection.recv(1024)
    except OSError:
        return b""


SERVERS = {
    "store": ("store paris --port={port}", b"INCR visits\r\n", b":1\r\n", b":2\r\n"),
    "mqtt": (
        f"node paris --stack=locamu --listen={HOST}:0 --mqtt={HOST}:{{port}}",
        mqtt_connect("lamp", clean=False),
        b"\x20\2\0\0",
        b"\x20\2\1\0",
    ),
}
"""Each server's command, a request, its reply at first, and its reply if the server remembers the first."""


@pytest.mark.parametrize("flags", [(), ("--no-journal",)])
@pytest.mark.parametrize("kind", SERVERS)
def test_a_server_remembers_what_it_has_acknowledged_unless_it_is_told_not_to(kind, flags, tmp_path, monkeypatch):
    command, request, first, again = SERVERS[kind]
    port = free_port()
    words = command.format(port=port).split()
    monkeypatch.chdir(tmp_path)
    replies = []

    def is_answered():
        reply = ask(port, request)
        replies.extend({reply} & {first, again})
        return reply in (first, again)

    for _ in range(2):
        with running([COMMAND, *words, *flags], stdin=subprocess.DEVNULL, stderr=subprocess.PIPE) as server:
            wait_until(is_answered)
            if not flags:
                twin = subprocess.run(
                    [COMMAND, *command.format(port=free_port()).split()], capture_output=True, check=False
                )
                assert (twin.returncode, b"has it open; give" in twin.stderr, b"--no-journal" in twin.stderr) == (
                    2,
                    True,
                    True,
                )
            server.terminate()
            assert (str(tmp_path / "paris.journal").encode() in server.communicate()[1]) == (not flags)
    assert replies == [first, first if flags else again]
    assert (tmp_path / "paris.journal").exists() == (not flags)


def test_the_two_flags_for_a_journal_exclude_each_other():
    assert_one_line(invoke("store", "paris", "--journal=j", "--no-journal"), 2, "either --journal or --no-journal")


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o644])
def test_the_outputs_of_an_audit_are_private_if_a_log_is(mode, tmp_path):
    (tmp_path / "logs").mkdir()
    (log := tmp_path / "logs" / "trace.jsonl").write_text("\n".join(map(json.dumps, PAIR)))
    log.chmod(mode)
    before = os.umask(0o022)
    try:
        assert invoke("audit", str(log.parent), "--engine=local", f"--out={tmp_path / 'out'}").returncode == 0
    finally:
        assert os.umask(before) == 0o022
    outputs = [tmp_path / "out" / name for name in ("report.html", "audit.json", "findings.parquet", ".state")]
    assert {bool(each.stat().st_mode & stat.S_IROTH) for each in outputs} == {mode == 0o644}
