"""What a site and a node share as services: signals, both address families, and the status line of systemd."""

import contextlib
import os
import pty
import signal
import socket
import subprocess

import pytest

from harness.ports import free_ports
from harness.processes import running
from tests.cli.command import COMMAND, ENVIRONMENT, get
from tests.waiting import PATIENCE_S, wait_until

KINDS = "site", "node", "broker"


def is_ready(port):
    with contextlib.suppress(OSError):
        return get(port, "/readyz") == (200, "ok")
    return False


def connects(host, port):
    with contextlib.suppress(OSError), socket.create_connection((host, port), PATIENCE_S):
        return True
    return False


@contextlib.contextmanager
def daemon(kind, folder, *flags, member="a", host="127.0.0.1", bind=None, variables=None, stdin=subprocess.DEVNULL):
    """Gives a process that is ready, and its ports, that of the probes first. Its log is the file `log`."""
    http, members, clients = free_ports(3)
    for name in ("password", "secret"):
        (folder / name).touch(0o600)
        (folder / name).write_text(name * 8)
    line = {
        "site": ["store", member, f"--bind={bind or host}", f"--port={clients}", "--password-file=password"],
        "node": ["node", member],
        "broker": ["node", member, "--stack=locamu", f"--mqtt={host}:{clients}", "--mqtt-password-file=password"],
    }[kind]
    line += f"--listen={host}:{members}", f"--metrics={host}:{http}", "--secret-file=secret", *flags
    with (
        (folder / "log").open("w") as log,
        running(
            [COMMAND, *line], env=ENVIRONMENT | (variables or {}), cwd=folder, stdin=stdin, stdout=log, stderr=log
        ) as process,
    ):
        wait_until(lambda: is_ready(http))
        yield process, [http, members, clients]


@pytest.mark.parametrize("kind", KINDS)
def test_sighup_ends_no_process_without_a_terminal(tmp_path, kind):
    with daemon(kind, tmp_path) as (process, _):
        process.send_signal(signal.SIGHUP)
        wait_until(lambda: kind == "broker" or "SIGHUP changes nothing" in (tmp_path / "log").read_text())
        process.terminate()
        assert process.wait(PATIENCE_S) == 0


@pytest.mark.parametrize("kind", ["site", "node"])
def test_sighup_ends_a_process_in_a_terminal(tmp_path, kind):
    terminal = pty.openpty()
    with contextlib.ExitStack() as exits:
        for each in terminal:
            exits.callback(os.close, each)
        # Under nohup, the child would inherit that the signal is ignored.
        exits.callback(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))
        process, _ = exits.enter_context(daemon(kind, tmp_path, stdin=terminal[1]))
        process.send_signal(signal.SIGHUP)
        assert process.wait(PATIENCE_S) == -signal.SIGHUP


def has_ipv6():
    with contextlib.suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


@pytest.mark.skipif(not has_ipv6(), reason="loopback has no IPv6 here")
@pytest.mark.parametrize(
    ("kind", "host", "bind"),
    [("site", "", ""), ("site", "", "*"), ("broker", "", ""), ("site", "0.0.0.0", ""), ("broker", "0.0.0.0", "")],
)
def test_an_empty_host_has_both_families_at_every_port_and_zeros_have_only_ipv4(tmp_path, kind, host, bind):
    with daemon(kind, tmp_path, host=host, bind=bind) as (_, ports):
        wait_until(lambda: all(connects("127.0.0.1", port) for port in ports))
        assert [connects("::1", port) for port in ports] == [not host] * 3


@pytest.mark.parametrize("kind", ["site", "broker"])
def test_a_member_that_starts_as_localhost_tells_systemd_and_advises_no_move(tmp_path, kind):
    pinned = "--journal=journal", "--pin-address"
    with daemon(kind, tmp_path, *pinned, "--advertise=:7400") as (process, _):
        process.terminate()
        process.wait(PATIENCE_S)
    variables = {"NOTIFY_SOCKET": str(tmp_path / "n")}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(variables["NOTIFY_SOCKET"])
        systemd.settimeout(PATIENCE_S)
        with daemon(kind, tmp_path, *pinned, "--advertise=localhost:7400", variables=variables):
            while "READY=1" not in (told := systemd.recv(4096).decode()):
                pass
    assert "STATUS=a is isolated" in told
    for text in (told, (tmp_path / "log").read_text()):
        assert ("correct the host name" in text, "moved" in text.lower()) == (True, False)


def test_a_broker_that_waits_for_a_silent_parent_tells_systemd_only_once_it_listens(tmp_path):
    (folder := tmp_path / "site").mkdir()
    variables = {"NOTIFY_SOCKET": str(tmp_path / "n")}
    with daemon("broker", tmp_path) as (parent, ports), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        join = f"--join=127.0.0.1:{ports[1]}"
        with daemon("broker", folder, join, member="a.site") as (process, _):
            process.terminate()
            process.wait(PATIENCE_S)
        systemd.bind(variables["NOTIFY_SOCKET"])
        systemd.settimeout(PATIENCE_S)
        parent.send_signal(signal.SIGSTOP)
        try:
            with daemon("broker", folder, join, member="a.site", variables=variables):
                told = ""
                while "READY=1" not in told:
                    earlier, told = told, systemd.recv(4096).decode()
        finally:
            parent.send_signal(signal.SIGCONT)
    assert "the broker is starting" in earlier
    assert "the broker is starting" not in told
