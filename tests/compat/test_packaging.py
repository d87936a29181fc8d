"""Every way to build the package gives a version that an installer can order, and a package that is complete."""

import email
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from importlib.metadata import entry_points
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

import causalcast
from causalcast.store import compiled
from harness.releases import COMMITS
from scripts.compile_store import obstacle
from scripts.package_metadata import REPOSITORY_VARIABLE, VERSION, repository, version
from tests.compat.distribution import EXTRAS, first_example, install_command

ROOT = Path(__file__).resolve().parents[2]
BY_DEFAULT = {"CAUSALCAST_MUST_COMPILE": "", "CAUSALCAST_PURE": ""}


def call(folder, *command, **variables):
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def git(folder, *arguments, when="2027-01-02T03:04:05Z"):
    author = ("-c", "user.name=test", "-c", "user.email=test@example.org")
    return call(folder, "git", *author, *arguments, GIT_COMMITTER_DATE=when, GIT_CONFIG_GLOBAL=os.devnull)


@pytest.fixture
def clone(tmp_path, monkeypatch):
    monkeypatch.delenv(REPOSITORY_VARIABLE, raising=False)
    folder = tmp_path / "clone"
    folder.mkdir()
    for name in (".gitattributes", ".git_archival.txt", "pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    git(folder, "init")
    git(folder, "add", ".")
    git(folder, "commit", "-m", "First")
    return folder


def test_a_release_has_its_number_without_a_tag_and_without_git(clone):
    assert version(clone, "0.2.0") == "0.2.0"
    shutil.rmtree(clone / ".git")
    assert version(clone, "0.2.0") == "0.2.0"


def test_between_two_releases_a_later_commit_has_a_higher_version(clone):
    first = version(clone, "0.3.0.dev")
    git(clone, "commit", "--allow-empty", "-m", "Second", when="2027-01-01T23:00:00-08:00")
    second = version(clone, "0.3.0.dev")
    assert Version("0.2.0") < Version(first) < Version(second) < Version("0.3.0")


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="an archive's .git_archival.txt is filled in already")
def test_an_archive_and_a_shallow_clone_have_the_version_of_their_commit(clone, tmp_path):
    git(clone, "archive", "-o", tmp_path / "source.zip", "HEAD")
    git(tmp_path, "clone", "--depth=1", clone.as_uri(), "shallow")
    wanted = version(clone, "0.3.0.dev")
    shutil.unpack_archive(tmp_path / "source.zip", clone / "vendored")
    git(clone, "commit", "--allow-empty", "-m", "Of the project around the archive")
    assert version(clone / "vendored", "0.3.0.dev") == version(tmp_path / "shallow", "0.3.0.dev") == wanted
    assert version(clone, "0.3.0.dev") != wanted
    shutil.rmtree(clone / ".git")
    assert version(clone, "0.3.0.dev") == "0.3.0.dev0"


@pytest.mark.parametrize(
    "remote", ["https://me:secret@example.org/a/b.git", "git@example.org:a/b.git", "ssh://git@example.org:22/a/b/"]
)
def test_links_come_from_the_remote_without_its_credentials(clone, remote):
    assert repository(clone) is None
    git(clone, "remote", "add", "origin", remote)
    assert repository(clone) == "https://example.org/a/b"


def test_a_wheel_built_from_the_source_distribution_is_complete(clone, tmp_path):
    for name in ("src", "tools/scripts"):
        shutil.copytree(ROOT / name, clone / name, ignore=shutil.ignore_patterns("__pycache__", "_compiled"))
    git(clone, "remote", "add", "origin", "https://example.org/a/b")
    build = (sys.executable, "-m", "hatchling", "build", "-d", tmp_path, "-t")
    call(clone, *build, "sdist")
    with tarfile.open(next(tmp_path.glob("*.tar.gz"))) as archive:
        archive.extractall(tmp_path / "source")
    source = next((tmp_path / "source").iterdir())
    call(source, *build, "wheel", **BY_DEFAULT)
    site = tmp_path / "site"
    with zipfile.ZipFile(next(tmp_path.glob("*-py3-none-any.whl"))) as wheel:
        wheel.extractall(site)

    metadata = email.message_from_string(next(site.glob("*/METADATA")).read_text(encoding="utf-8"))
    assert (metadata["License-Expression"], metadata["License"]) == ("Apache-2.0", None)
    assert "Source, https://example.org/a/b" in metadata.get_all("Project-URL")
    assert metadata.get_payload().count("](") == metadata.get_payload().count("](https://") > 0

    def installed(*arguments):
        return call(tmp_path, sys.executable, "-m", "causalcast", *arguments, PYTHONPATH=str(site))

    assert installed("--version") == f"causalcast {version(clone)} (store core: python)\n"
    experiments = json.loads(installed("lab", "list", "--json"))["experiments"]
    assert [each["name"] for each in experiments if not each["results"]] == []
    assert json.loads(installed("lab", "show", "choosing", "--json"))["cells"]
    assert json.loads(installed("lab", "compare", "--all", "--json"))["summary"]["met"] > 0


def test_a_wheel_has_the_compiled_core_on_request(clone, tmp_path):
    if problem := obstacle():
        pytest.skip(problem)
    for name in ("src", "tools/scripts"):
        shutil.copytree(ROOT / name, clone / name, ignore=shutil.ignore_patterns("__pycache__", "_compiled", "results"))
    for types in (clone / "src").rglob("*.pxd"):
        if types.stem != "primitives":  # all would take minutes
            types.unlink()
    variables = {"CAUSALCAST_MUST_COMPILE": "1", "CFLAGS": "-O0"}
    call(clone, sys.executable, "-m", "hatchling", "build", "-d", tmp_path, "-t", "wheel", **variables)
    (wheel,) = tmp_path.glob("*.whl")
    shutil.unpack_archive(wheel, tmp_path / "site", "zip")
    program = "from causalcast.store import primitives; print(primitives.COMPILED, primitives.__file__)"
    said = call(tmp_path, sys.executable, "-c", program, PYTHONPATH=str(tmp_path / "site"), **BY_DEFAULT)
    assert said.startswith(f"True {tmp_path / 'site'}")
    assert not wheel.name.endswith("none-any.whl")


def test_the_command_and_the_package_name_one_version(tmp_path):
    said = call(tmp_path, sys.executable, "-m", "causalcast", "--version")
    assert said == f"causalcast {causalcast.__version__} (store core: {compiled.core()})\n"


def test_the_readme_installs_no_extra_and_each_first_example_names_the_one_that_it_needs():
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    assert install_command(readme) == ({}, "")
    for page, extra in EXTRAS.items():
        assert extra.strip("[]") in first_example((ROOT / page).read_text(encoding="utf-8")), page


def test_the_changelog_begins_with_the_version_that_is_built():
    first_title = re.search(r"(?m)^## (\S+)", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))[1]
    assert first_title == VERSION.removesuffix(".dev")


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="git lists the project's files")
def test_the_commit_of_an_earlier_release_stands_only_in_the_table_of_releases_and_in_the_harness():
    for release, commit in COMMITS.items():
        found = call(ROOT, "git", "grep", commit, "--", ":!tests/compat/stored", ":!*.json").splitlines()
        assert [line.partition(":")[0] for line in found] == ["tests/compat/README.md", "tools/harness/releases.py"]
        assert f"| {release} | {commit} |" in found[0]


def required_names(pyproject, extra):
    """The distributions that installing a project with an extra asks for by name."""
    project = tomllib.loads(pyproject)["project"]
    waiting = [*project["dependencies"], f"causalcast[{extra}]"]
    names = set()
    while waiting:
        wanted = Requirement(waiting.pop())
        names.add(wanted.name)
        if wanted.name == "causalcast":
            waiting += [each for name in wanted.extras for each in project["optional-dependencies"].get(name, [])]
    return names


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="git has the earlier releases")
@pytest.mark.parametrize("release", COMMITS)
def test_the_extra_for_developers_has_what_the_store_of_an_earlier_release_imports(release):
    # An environment that was made for an earlier commit hides a missing one, so the declarations are compared.
    needed = required_names(call(ROOT, "git", "show", f"{COMMITS[release]}:pyproject.toml"), "store")
    assert needed <= required_names((ROOT / "pyproject.toml").read_text(encoding="utf-8"), "dev")


def test_a_build_that_must_compile_fails_without_a_compiler(tmp_path):
    line = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path]
    variables = os.environ | {"CC": "false", "CAUSALCAST_PURE": "1", "CAUSALCAST_MUST_COMPILE": "1"}
    done = subprocess.run(line, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode
    assert "cannot be compiled: false or Python's headers are missing" in done.stderr
    assert not list(tmp_path.iterdir())


def test_a_plain_site_is_told_each_step_to_the_compiled_core(tmp_path, monkeypatch):
    advice = compiled.how_to_get.__wrapped__
    monkeypatch.setattr(compiled, "SOURCES", tmp_path)
    monkeypatch.setenv("CAUSALCAST_PURE", "")
    assert advice().startswith("run `CAUSALCAST_MUST_COMPILE=1 pip install .`")
    monkeypatch.setenv("CAUSALCAST_PURE", "1")
    assert advice().startswith("unset CAUSALCAST_PURE, and run")
    (tmp_path / compiled.FOLDER).mkdir()
    (tmp_path / compiled.FOLDER / compiled.marker()).touch()
    assert advice() == "unset CAUSALCAST_PURE"


def test_pytest_finds_the_plug_in():
    (entry,) = entry_points(group="pytest11", name="causalcast")
    assert entry.load().causal_cluster


def test_every_requirement_is_pinned_within_its_range():
    lines = [
        Requirement(line) for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")
    ]
    assert not any(line.url for line in lines)
    pins = {line.name: str(line.specifier).removeprefix("==") for line in reversed(lines)}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [each for extra in project["optional-dependencies"].values() for each in extra]
    for wanted in map(Requirement, [*project["dependencies"], *extras]):
        if wanted.name != "causalcast":
            assert wanted.name in pins, "run tools/scripts/pins.py --keep"
            assert pins[wanted.name] in wanted.specifier
