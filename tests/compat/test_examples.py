"""The example programs of 0.10.0 run on this code as they were released."""

import re
import subprocess
import sys
import tarfile

import pytest

from harness.ports import free_port
from harness.processes import running
from tests.compat.conftest import PROMISED

PYTEST = "-m pytest -p no:cacheprovider -p no:asyncio -c /dev/null --rootdir=."
"""`make conformance` installs pytest-asyncio, which warns about a missing configuration."""


@pytest.fixture
def examples(tmp_path):
    """The folder of the examples, with free ports: today's copy of one may be running on the fixed ones."""
    with tarfile.open(PROMISED / "examples.tar.xz") as files:
        files.extractall(tmp_path)
    ports = {}
    for file in tmp_path.glob("examples/**/*.py"):
        file.write_text(re.sub(r"(?<=:)74\d\d\b", lambda m: ports.setdefault(m[0], str(free_port())), file.read_text()))
    return tmp_path / "examples"


def run(folder, *arguments):
    line = [sys.executable, *arguments]
    return subprocess.run(line, cwd=folder, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.parametrize(
    ("command", "status", "said"),
    [
        ("building.py", 0, "hq.1.panel has all 30"),
        ("hello.py", 0, "paris hears 'Good morning!'\n  which was said while paris spoke"),
        ("members.py", 0, "after tokyo has left: ['paris']"),
        ("registry.py", 0, "lima starts with {'search': '10.0.0.7:8080'}"),
        ("shared_text.py", 0, "all agree: True\nthe draft was: Buy.\nwithout tokyo: Buy milk."),
        ("shopping_cart.py", 0, "tokyo ends with {'cups': 4, 'tea': 1}"),
        ("simulated.py", 0, "tcb: {'broadcast': 200, 'deliver': 600, 'stable': 800}"),
        ("bus/subjects.py", 0, "press.7.heat"),
        ("tutorial/simulate.py causal traced", 0, "60 broadcasts, 120 messages sent, 120 deliveries"),
        ("tutorial/explore.py fifo P3", 1, "breaks P3"),
        ("tutorial/explore.py causal", 0, "P3"),
        (f"{PYTEST} web/test_cart.py web/test_lock.py audit/in_pytest.py", 0, "passed"),
    ],
)
def test_a_program_gives_its_result(examples, command, status, said):
    done = run(examples, *command.split())
    assert (done.returncode, done.stderr) == (status, "")
    assert said in done.stdout


@pytest.mark.sampled(2)
@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc", "cptcast"])
def test_the_subscriber_gets_the_publishers_news(examples, stack):
    address = f"127.0.0.1:{free_port()}"
    line = [sys.executable, "-u", "bus/subscriber.py", stack, address]
    with running(line, cwd=examples, stdout=subprocess.PIPE, text=True) as subscriber:
        assert subscriber.stdout.readline()
        assert run(examples, "bus/publisher.py", stack, address, "hello").returncode == 0
        assert "hello" in subscriber.stdout.readline()


@pytest.mark.parametrize(
    "module",
    [
        "cache",
        "editor/server",
        "paper/gossip",
        "paper/repaired",
        "paper/sequencer",
        "web/django_app",
    ],
)
def test_a_server_or_a_stack_can_be_loaded(examples, module):
    """The examples for FastAPI are left out, since the extra `dev` lacks it."""
    path = examples / module
    done = run(path.parent, "-c", f"import {path.name}")
    assert (done.returncode, done.stderr) == (0, "")
