"""The programs on the pages of the five systems run as they stand, but for their ports."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from harness.ports import free_ports

DOCS = Path(__file__).resolve().parents[2] / "docs"


@pytest.mark.parametrize(
    ("page", "stack"),
    [
        ("systems/tcb.md", "tcb-dynamic"),
        ("systems/overlays.md", "pc"),
        ("systems/overlays.md", "cptcast"),
        ("systems/vcube-ps.md", "vcube-ps"),
        ("systems/locamu.md", "locamu"),
    ],
)
def test_the_program_of_a_system_delivers_on_sockets(page, stack, capsys):
    text = (DOCS / page).read_text(encoding="utf-8")
    program = re.search(r"```python\n(.*?)```", text, re.DOTALL)[1].replace('"cptcast"', f'"{stack}"')
    ports = dict(zip(("7401", "7402"), free_ports(2), strict=True))
    exec(re.sub("740[12]", lambda found: str(ports[found[0]]), program), {})
    assert capsys.readouterr().out == ("b'hello'\nTrue False\nTrue\n" if stack == "tcb-dynamic" else "b'hello'\n")


def test_the_program_with_a_state_counts_its_own_message(capsys):
    text = (DOCS / "systems/overlays.md").read_text(encoding="utf-8")
    program = re.findall(r"```python\n(.*?)```", text, re.DOTALL)[1]
    exec(program.replace("7401", "0"), {})
    assert "b'1'" in capsys.readouterr().out.splitlines()
