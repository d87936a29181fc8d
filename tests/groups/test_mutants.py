"""The command for mutants: which it makes, which tests it runs, and its verdicts on a small package."""

import logging
import subprocess

import pytest

from chaos.mutants.__main__ import HARMLESS, main
from chaos.mutants.bench import Bench
from chaos.mutants.mutations import mutants_of
from chaos.mutants.project import Project
from chaos.mutants.selection import TESTS_OF_PACKAGES, in_diff, of_paths
from chaos.planting import PRODUCT
from harness.processes import ROOT

SOURCE = """\
def keep(size, kept):
    if size is None or size > 9:
        raise ValueError(f"the größe {size} is wrong")
    logger.info("keeps %d", size)
    kept.append(size)
"""
SHOP = """\
def add(cart, item):
    cart.append(item)


def empty(cart):
    cart.clear()


def order(cart):
    cart.sort(key=len)
"""
TESTS = """\
import subprocess, sys
import shop.cart

def test_an_order():
    shop.cart.order([])

def test_a_child_adds():
    program = "import shop.cart; cart = []; shop.cart.add(cart, 'tea'); assert cart == ['tea']"
    subprocess.run([sys.executable, "-c", program], check=True)

def test_that_fails_anyway():
    shop.cart.empty([])
    assert False
"""


@pytest.fixture
def project(tmp_path):
    package = tmp_path / "src" / "shop"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "cart.py").write_text(SHOP)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = --disable-plugin-autoload -p timeout")
    (tmp_path / "test_cart.py").write_text(TESTS)
    return Project(tmp_path, package, tmp_path / "state")


def test_conditions_statements_and_arguments_are_mutated_but_no_text():
    mutants = [*mutants_of("a.py", SOURCE)]
    assert [each.name.removeprefix("a.py: keep: ").partition("(f")[0] for each in mutants] == [
        *("(not (size > 9))", "((size > 9) and False)", "size > 9 -> size >= 9"),
        *("raise ValueError", "kept.append(size) -> pass", "emptied(size)"),
    ]
    names = {"logger": logging.getLogger("test")}
    exec(mutants[4].wrong, names)
    names["keep"](1, kept := [])
    assert kept == []


def test_the_command_judges_by_the_tests_that_reach_a_line_and_resumes(project, capfd, monkeypatch):
    def verdicts():
        status = main(["--tests", "test_cart.py", "--workers", "1"], project)
        *lines, _ = capfd.readouterr().out.splitlines()
        return status, [line.partition(": cart.py")[0] for line in lines], lines

    status, outcomes, lines = verdicts()
    assert (status, outcomes) == (1, ["found", "found", "SURVIVED", "SURVIVED", "no mutant"])
    assert "test_a_child_adds" in lines[0]
    assert "no test reaches it" in lines[2]

    with monkeypatch.context() as patch:
        patch.delattr(Bench, "first_failure")
        assert verdicts() == (status, outcomes, lines)

    stronger = TESTS.replace("shop.cart.order([])", "cart = ['ab', 'c']; shop.cart.order(cart); assert cart[0] == 'c'")
    (project.root / "test_cart.py").write_text(stronger)
    assert verdicts()[1] == ["found", "found", "SURVIVED", "found", "no mutant"]


def test_a_test_that_fails_in_its_place_without_the_mutant_finds_nothing(project, capfd):
    first = "import shop.cart\nseen = []\ndef test_first(): seen.append(1)\n"
    (project.root / "test_order.py").write_text(first + "def test_second(): shop.cart.empty([]); assert seen")
    assert main(["--tests", "test_order.py", "--workers", "1", "--only", "clear"], project) == 1
    assert capfd.readouterr().out.startswith("SURVIVED")


def test_a_diff_has_only_the_mutants_of_its_lines(project):
    for command in "init -q", "add .", "-c user.name=a -c user.email=a@example.org commit -qm first":
        subprocess.run(["git", *command.split()], cwd=project.root, check=True)
    (project.package / "cart.py").write_text(f"import os\n{SHOP.replace('clear', 'reverse')}")
    changed = in_diff(project.package, of_paths(project.package, [project.package]), "HEAD")
    assert [each.name for each in changed] == ["cart.py: empty: cart.reverse() -> pass"]


def test_every_mutant_of_a_module_compiles():
    for mutant in of_paths(PRODUCT, [PRODUCT / "runtime" / "bus" / "peer_watch.py"]):
        assert mutant.wrong != mutant.right
        compile(mutant.wrong, mutant.file, "exec")


def test_each_harmless_mutant_and_each_directory_of_tests_exists():
    assert all((ROOT / "tests" / name).is_dir() for names in TESTS_OF_PACKAGES.values() for name in names)
    files = {PRODUCT / name.partition(":")[0] for name in HARMLESS}
    gone = HARMLESS.keys() - {each.name for each in of_paths(PRODUCT, files)}
    assert not gone, "the code has changed: renew or delete these entries in tools/chaos/mutants/harmless"
