"""No command drops a setting in silence."""

from pathlib import Path

import pytest
import typer

from causalcast.cli.app import app
from tests.cli.in_process import invoke

PROGRAM = typer.main.get_command(app)
REQUIRED = {"node": "a --listen :1", "store": "a", "audit": "logs", "measure": "logs", "lab run": "pc"}


def parsed(words, *flags):
    """Return the values with which a command would be called."""
    command = PROGRAM
    for word in words.split():
        command = command.commands[word]
    return command.make_context(words, [*REQUIRED.get(words, "").split(), *flags]).params


def test_every_flag_that_takes_a_list_accumulates():
    lists = {
        "node": "join peers",
        "store": "join exact",
        "simulate": "properties",
        "explore": "faults properties",
        "audit": "properties",
        "measure": "by",
        "lab run": "seeds",
    }
    for command, names in lists.items():
        for name in names.split():
            values = parsed(command, f"--{name}=z", f"--{name}=", f"--{name}", "a,b", f"--{name}=b,c=d")
            assert values[name] == "a,b,c=d", (command, name)
    assert parsed("explore", "--script=p0: crash", "--script=p1: leave")["script"] == "p0: crash;p1: leave"


def test_other_words_stay_as_they_are():
    values = parsed("store", "--group", "--join", "--join=x", "--home=k=a,b", "--home=l=a,b", "--", "--join=y")
    assert (values["group"], values["join"], list(values["home"])) == ("--join", "x", ["k=a,b", "l=a,b"])
    assert "--join=y" in values.values()
    assert "'--join' requires an argument" in invoke("node", "a", "--join=x", "--join").stderr


@pytest.mark.parametrize("command", ["node", "store"])
def test_flags_replace_the_list_of_a_variable_which_replaces_that_of_a_file(command, tmp_path, monkeypatch):
    file = tmp_path / "settings.toml"
    file.write_text('join = ["a", "b"]')
    assert parsed(command, f"--config={file}")["join"] == "a,b"
    monkeypatch.setenv("CAUSALCAST_JOIN", "c,d")
    assert parsed(command, f"--config={file}")["join"] == "c,d"
    assert parsed(command, f"--config={file}", "--join=e", "--join=f")["join"] == "e,f"
    assert parsed(command, f"--config={file}", "--join=")["join"] == ""


@pytest.mark.parametrize("command", ["node", "store"])
def test_a_variable_that_nearly_names_a_setting_is_reported_without_its_value(command, monkeypatch, capsys):
    meant = {
        "CAUSALCAST_SECRET": "SECRET_FILE",
        "CAUSALCAST_JOURNAL_FILE": "JOURNAL",
        "CAUSALCAST_CONFIG_FILE": "CONFIG",
        "CAUSALCAST_TLS_CERT": "TLS_CERTIFICATE",
        "CAUSALCAST_JION": "JOIN",
        "CAUSALCAST_SECRET-FILE": "SECRET_FILE",
        "CASUALCAST_JOURNAL": "JOURNAL",
        "causalcast_group": "GROUP",
    }
    for variable in meant:
        monkeypatch.setenv(variable, "hunter2")
    assert "hunter2" not in str(parsed(command))
    assert capsys.readouterr().err.splitlines() == [
        f"causalcast: {variable} is not a setting of `{command}`, and is ignored; did you mean CAUSALCAST_{name}?"
        for variable, name in sorted(meant.items())
    ]


@pytest.mark.parametrize("command", ["node", "store"])
def test_variables_with_another_purpose_cause_no_warning(command, monkeypatch, capsys):
    ours = ("GROUP", "PURE", "MUST_COMPILE", "SEED", "TRACEBACK", "JAVA", "VERSION")
    of_kubernetes = ("SERVICE_HOST", "MQTT_SERVICE_PORT", "SERVICE_PORT_METRICS", "MQTT_PORT_1883_TCP_ADDR")
    for name in (*ours, *of_kubernetes):
        monkeypatch.setenv(f"CAUSALCAST_{name}", "1")
    monkeypatch.setenv("CAUSALCAST_MQTT_PORT", "tcp://127.0.0.1:1883")
    monkeypatch.setenv("CAUSALCAST_SECRET", "")
    monkeypatch.setenv("CAST_JOURNAL", "1")
    parsed(command)
    assert capsys.readouterr().err == ""


def test_all_commands_take_the_control_socket_in_the_same_ways(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("a:1").touch()
    for command in ("status", "members", "leave", "evict tokyo", "found", "resync tokyo", "moved"):
        for given, said in (
            ("a.sock", "no node answers at a.sock"),
            ("--control a.sock", "no node answers at a.sock"),
            ("--control a:1", "no node answers at a:1"),
            ("a.sock --control b.sock", "two nodes are named"),
            ("", "--control"),
        ):
            done = invoke(*command.split(), *given.split())
            assert done.returncode == 2
            assert said in done.stderr, (command, given)
    assert "is not a control socket" in invoke("leave", "127.0.0.1:1").stderr
