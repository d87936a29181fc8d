"""The short run, its renewal, time-outs and background jobs, on small suites under the project's own settings."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.selection import lists, renew

ROOT = Path(__file__).resolve().parents[2]
IMPORTS = "import os, shutil, signal, subprocess, sys, time, pytest\n"


def write_suite(root, source, slow=(), end_to_end=()):
    (root / "pytest.ini").touch()
    (root / "test_it.py").write_text(IMPORTS + source)
    (root / lists.SLOW).parent.mkdir(parents=True)
    for file, names in ((lists.SLOW, slow), (lists.END_TO_END, end_to_end)):
        (root / file).write_text("".join(f"test_it.py::test_{name}\n" for name in names))


def run_suite(root, *options):
    """Run pytest as a shell's background job. Return the tests that have passed, and the output."""
    plugins = ["--disable-plugin-autoload", "-pxdist", "-ptimeout", "-phypothesispytest", "-ptests.conftest"]
    line = ["sh", "-c", '"$@" & wait', "sh", sys.executable, "-m", "pytest", "-qrA", *plugins, *options]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "CAUSALCAST_THOROUGH": "0", "PYTEST_ADDOPTS": ""}
    output = subprocess.run(line, cwd=root, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout
    return sorted(re.findall(r"^PASSED test_it.py::test_(\S+)", output, re.MULTILINE)), output


MIXED = """
def test_new(): pass
def test_slow(): pass
def test_listed(): pass
def test_starts_redis(): subprocess.run(["redis-server", "--version"])
def test_seeks_nats(): assert shutil.which("nats-server")

@pytest.mark.parametrize("n", [1, 2])
def test_whole(n): pass

@pytest.mark.parametrize("n", [1, 2, 3])
def test_one(n): pass

@pytest.mark.sampled(1)
@pytest.mark.parametrize("stack", ["tcb", "pc", "cptcast", "vcube-ps", "locamu"])
def test_on(stack): pass
"""


@pytest.mark.parametrize("workers", [0, 2])
def test_the_short_run_has_new_tests_and_every_system_and_says_what_it_left_out(tmp_path, workers):
    write_suite(tmp_path, MIXED, slow=["slow", "listed", "whole", "gone"], end_to_end=["listed", "whole[*]"])
    (tmp_path / "test_heavy.py").write_text("raise ImportError\ndef test_slow(): pass")
    with (tmp_path / lists.SLOW).open("a") as slow:
        slow.write("test_heavy.py::test_slow")
    passed, output = run_suite(tmp_path, "--short", f"-n{workers}")
    assert [name.partition("[")[0] for name in passed] == ["listed", "new", *["on"] * 5, "one", "whole", "whole"]
    assert re.search(r"\n10 passed, 2 skipped.*\nLeft out: 2 slow functions .*, 2 further cases", output), output


COSTS = """
@pytest.fixture(scope="module")
def server(): subprocess.run([sys.executable, "-c", ""])

def test_starts(server): pass
def test_shares(server): pass
def test_now_quick(): pass
def test_fails_early(): assert False
def test_waits(): time.sleep(1.5)

def test_computes():
    end = time.process_time() + 0.3
    while time.process_time() < end: pass
"""


def test_the_selection_is_renewed_from_a_measured_run(tmp_path):
    write_suite(tmp_path, COSTS, slow=["now_quick", "fails_early", "gone"])
    run_suite(tmp_path, "--times=times.jsonl", "-n1")
    renew.renew(tmp_path, renew.measured(tmp_path / "times.jsonl"), share=0.2)
    slow = ("starts", "shares", "fails_early", "waits", "computes")
    assert lists.read(tmp_path / lists.SLOW) == {f"test_it.py::test_{name}" for name in slow}


def test_the_same_tests_are_quick_on_a_machine_of_any_speed():
    def row(cpu, **fields):
        return {"cpu": cpu * pace, "wall": cpu * pace, "has_children": False, "is_representative": True} | fields

    for pace in (0.001, 1, 30):
        functions = {
            "on five systems": [row(1)] * 5,
            "with a large case": [row(2), row(70, is_representative=False)],
            "over the budget": [row(4)],
            "waits": [row(0, wall=90 * pace)],
            "starts a process": [row(1, has_children=True)],
        }
        assert set(renew.quickest(functions, share=0.1)) == {"on five systems", "with a large case"}


def test_an_entry_without_a_test_is_named_with_its_remedy(tmp_path):
    write_suite(tmp_path, MIXED, slow=["slow", "slo"], end_to_end=["whole[*]", "gone"])
    found = re.findall(r"\w+\.txt|::\w+|make test-selection", lists.mistakes(tmp_path))
    assert found == ["slow.txt", "::test_slo", "make test-selection", "end_to_end.txt", "::test_gone"]


INTERRUPTED = """
def test_child():
    assert subprocess.run(["sh", "-c", "kill -INT $$"]).returncode == -signal.SIGINT
"""


def test_children_obey_sigint_in_a_background_job(tmp_path):
    write_suite(tmp_path, INTERRUPTED)
    passed, output = run_suite(tmp_path)
    assert passed == ["child"], output


TIME_OUTS = """
from tests.audit.conftest import afar, spark

def count(spark):
    return spark.sparkContext.parallelize([1, 2, 3]).count()

@pytest.mark.timeout(2)
def test_slow_start(spark): time.sleep(60)

def test_after_slow_start(spark): assert count(spark) == 3

@pytest.mark.timeout(2)
def test_endless_job(spark): spark.sparkContext.parallelize([600]).map(time.sleep).count()

def test_after_endless_job(spark): assert count(spark) == 3

@pytest.mark.timeout(2, func_only=True)
def test_hung_java(spark, afar):
    os.kill(spark.sparkContext._gateway.proc.pid, signal.SIGSTOP)
    afar.sql("select 1").collect()

def test_after_hung_java(spark): assert count(spark) == spark.range(3).count()
"""


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_time_out_on_spark_fails_only_its_own_test(tmp_path):
    write_suite(tmp_path, TIME_OUTS)
    passed, output = run_suite(tmp_path, "--timeout=240", "--tb=short")
    assert passed == ["after_endless_job", "after_hung_java", "after_slow_start"], output
    assert len(re.findall(r"^(FAILED|ERROR) test_it", output, re.MULTILINE)) == 3, output
