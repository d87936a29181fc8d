"""The oracle of the random faults finds what is planted, and a failure shrinks to what it needs."""

import json
import subprocess
import sys

from harness.processes import ROOT


def test_planted_faults_are_found_and_a_failure_shrinks():
    line = [sys.executable, "-m", "tests.groups.planted"]
    outcome = json.loads(subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=True).stdout)
    found = outcome["found"]
    assert found.pop("nothing") == []
    assert len(found) == 9
    assert {name: kinds for name, kinds in found.items() if name not in kinds} == {}
    assert outcome["faults"] == ["kill"]
    assert outcome["names"] == ["m0", "m2"]
