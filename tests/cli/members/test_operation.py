"""A node under a supervisor: settings, probes, `sd_notify`, and founding a group by hand."""

import asyncio
import socket
import subprocess
from unittest import mock

import pytest

import causalcast
from causalcast.cli.app import _run
from causalcast.daemon import health
from causalcast.runtime.transport.address import Address
from causalcast.support.http_server import REQUESTS
from harness.ports import free_ports
from harness.processes import SyncChild
from tests.cli.command import COMMAND, ENVIRONMENT, get
from tests.waiting import PATIENCE_S


@pytest.fixture
def command(capsys):
    def call(*arguments):
        code = _run(list(map(str, arguments)))
        return code, "".join(capsys.readouterr())

    return call


def test_a_node_is_alive_while_it_waits_and_ready_once_it_has_a_group(tmp_path, command):
    own, absent, http = free_ports(3)
    control, config = tmp_path / "c", tmp_path / "node.toml"
    config.write_text(
        f'listen = "127.0.0.1:{own}"\njoin = ["127.0.0.1:{own}", "127.0.0.1:{absent}"]\ncontrol = "{control}"'
    )
    variables = {
        "CAUSALCAST_CONFIG": str(config),
        "CAUSALCAST_NAME": "rome",
        "CAUSALCAST_HEALTH": f"127.0.0.1:{http}",
        "NOTIFY_SOCKET": str(tmp_path / "n"),
        "WATCHDOG_USEC": "3000000",
    }
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(variables["NOTIFY_SOCKET"])
        systemd.settimeout(PATIENCE_S)

        def told(words):
            text = ""
            while words not in text:
                text += systemd.recv(4096).decode()
            return text

        with SyncChild([COMMAND, "node"], env=ENVIRONMENT | variables, stdin=subprocess.DEVNULL) as node:
            try:
                assert "READY" not in told("no group yet") + told("WATCHDOG=1")
                assert (get(http, "/livez"), get(http, "/metrics")[0]) == ((200, "ok"), 404)
                code, why = get(http, "/readyz")
                assert (code, str(absent) in why) == (503, True)
                assert command("status", control, "--check") == (1, f"not ready: {why}\n")

                assert command("found", "--control", control)[0] == 0
                told("READY=1")
                assert get(http, "/readyz") == (200, "ok")
                assert command("status", control, "--check") == (0, "ready\n")
                assert causalcast.__version__ in command("status", control)[1]
                assert command("found", "--control", control)[0] == 2
                node.terminate()
                told("STOPPING=1")
                assert node.wait(PATIENCE_S) == 0
            finally:
                node.kill()


def test_a_stuck_loop_is_not_alive_and_a_mute_client_harms_nobody(limits):
    (port,) = free_ports(1)

    async def main():
        async with (
            causalcast.open("a", listen="127.0.0.1:0") as group,
            health.serving(group, Address("127.0.0.1", port), metrics=True),
        ):
            with socket.create_connection(("127.0.0.1", port)):
                for _ in range(2 * REQUESTS):
                    assert await asyncio.to_thread(get, port, "/livez") == (200, "ok")
            limits(health, ANSWER_SECONDS=0.05)
            assert get(port, "/livez")[0] == 503

    asyncio.run(main())


def test_flags_win_over_variables_and_variables_over_the_file(tmp_path, monkeypatch, command):
    config = tmp_path / "node.toml"
    config.write_text(
        'name = "007"\nlisten = ":1"\ngroup = "file"\ngrace_period = inf\ntopics = false\n[peers]\nb = ":5"'
    )
    monkeypatch.setenv("CAUSALCAST_LISTEN", ":2")
    monkeypatch.setenv("CAUSALCAST_GROUP", "variable")
    with mock.patch("causalcast.cli.members.node.open_member", side_effect=causalcast.CausalcastError) as opened:
        command("node", "--listen", ":3", "--config", config)
    assert opened.call_args.args == ("007",)
    wanted = {"listen": ":3", "group": "variable", "grace_period": None, "peers": {"b": ":5"}}
    assert {key: opened.call_args.kwargs[key] for key in wanted} == wanted


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (b"jornal = 'x'", "did you mean 'journal'?"),
        (b"listen: 1", "is not TOML"),
        (b"\xff", ":1: not UTF-8"),
        (b"grace-period = 'soon'", "'soon'"),
        (None, "No such file"),
    ],
)
def test_wrong_settings_are_one_line(tmp_path, command, text, words):
    if text is not None:
        (tmp_path / "node.toml").write_bytes(text)
    code, said = command("node", "a", "--listen", "127.0.0.1:0", "--config", tmp_path / "node.toml")
    assert (code, said.count("\n")) == (2, 1)
    assert words in said
