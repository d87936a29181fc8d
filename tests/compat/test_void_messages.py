"""A lost multicast that killed recipients of 0.5.0 have declared void stays void after their upgrade."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from harness.ports import free_ports
from tests.conftest import environment_or_skip


@pytest.mark.timeout(180)
def test_a_lost_multicast_stays_void(tmp_path):
    ports = [*map(str, free_ports(4))]

    def play(phase, environment):
        line = [sys.executable, Path(__file__).with_name("void_group.py"), phase, tmp_path, *ports]
        return json.loads(subprocess.check_output(line, env=environment))

    before = play("lose", environment_or_skip("0.5.0"))
    assert [lines in (["void"], ["first", "void"]) for lines in before] == [True] * 3
    assert ["lost" in lines for lines in play("resume", None)] == [False] * 3
