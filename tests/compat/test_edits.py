"""The check for overwritten values refuses no edit that the last release stored rightly."""

import json
import subprocess
import sys
from pathlib import Path

from harness.releases import LAST_RELEASE
from tests.conftest import environment_or_skip
from tests.effort import examples

SEEDS = examples(gate=400, full=4000)


def outcomes(environment):
    command = [sys.executable, Path(__file__).with_name("edits.py"), str(SEEDS)]
    return json.loads(subprocess.check_output(command, env=environment))


def test_generated_edits_that_were_stored_rightly_still_are():
    before = outcomes(environment_or_skip(LAST_RELEASE))
    now = outcomes(None)
    assert before.count("right") > 0.9 * SEEDS
    assert {seed: now[seed] for seed in range(SEEDS) if before[seed] == "right" != now[seed]} == {}
