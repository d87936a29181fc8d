"""The set-up changes the system only when it is asked to. apt-get and sudo are stand-ins that note their calls."""

import runpy
import sys

import pytest


@pytest.mark.parametrize("switch", ["", "0", "1"])
def test_apt_runs_only_with_the_switch_and_what_is_missing_is_named(
    switch, tmp_path, monkeypatch, capsys, pytestconfig
):
    calls = tmp_path / "calls"
    for name in ("apt-get", "sudo"):
        (tmp_path / name).write_text(f'#!/bin/sh\necho "$@" >> "{calls}"\n')
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CAUSALCAST_APT", switch)
    monkeypatch.setattr(sys, "argv", ["", "chromium", "redis"])
    script = runpy.run_path(str(pytestconfig.rootpath / "tools/scripts/system_packages.py"))
    assert script["main"]() == 3
    assert "sudo apt-get install chromium chromium-driver redis-server" in capsys.readouterr().err
    assert calls.exists() == (switch == "1")
