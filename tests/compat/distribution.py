"""Build the sdist and the wheel of the last commit in `dist`, and try the manual's first examples: `make dist`.

Each way in gets a new environment outside the clone, from each source: the wheel, the sdist and a git URL. Its
example is read from its first page. `causalcast demo` runs from the wheel and from the git URL, once the
command that it prints has installed Spark.

A release is built only if its bundled results are those of its code, so that they spare a newcomer the other stacks.

The store's core is compiled once, when pip builds the wheel from the sdist. auditwheel gives that wheel a tag that an
index takes. The other installs have no compiler. Each must have the wheel's sources byte for byte, so compiling them
would give the same core.
"""

import argparse
import contextlib
import os
import re
import resource
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from pathlib import Path

from causalcast.lab.sweeps import reuse, summary
from causalcast.spark.javas import find_java
from causalcast.store import compiled
from scripts.compile_store import MUST_COMPILE_VARIABLE
from scripts.package_metadata import REPOSITORY_VARIABLE, VERSION, repository, version
from tests.cli.reader import INSTALL, ROOT, carry_out
from tests.lab.miniatures import BUNDLED

REUSED_RESULTS = ("five-systems", "benchmark-v1")
SOURCES = ("wheel", "sdist", "git")
SOURCES_OF_DEMO = ("wheel", "git")
EXTRAS = {
    "README.md": "",
    "docs/addons/datatypes/index.md": "",
    "docs/addons/store/index.md": "[store]",
    "docs/addons/audit/index.md": "[audit-local]",
}
"""The pages whose first example is tried, and what it needs. WebSockets and MQTT need more than the package."""
RUNS_THE_PACKAGE = re.compile(r"(?m)^(?:```python$|(?:\$ )?causalcast )")
NO_COMPILER = {"CC": "false"}
RELEASE_TOOLS = ("auditwheel>=6,<7", "patchelf; sys_platform == 'linux'", "twine>=6")
# pip would take an earlier build of the same sdist from its cache, compiled or not.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("CAUSALCAST_", "PYTHON"))}
ENVIRONMENT |= {"PIP_NO_CACHE_DIR": "1", "PIP_DISABLE_PIP_VERSION_CHECK": "1"}


def first_example(page):
    """The text of a page up to the end of the first section that runs a program or a command of the package."""
    end = page.find("\n## ", RUNS_THE_PACKAGE.search(page).end())
    return page if end < 0 else page[: end + 1]


def install_command(section):
    """The variables and the extras, such as `[store]`, of the one command in a section that installs the clone."""
    (line,) = filter(INSTALL.match, section.splitlines())
    *assignments, _, _, target = shlex.split(line, comments=True)
    assert target.startswith("."), line
    return dict(each.split("=") for each in assignments), target.removeprefix(".")


def call(*command, folder, variables=None):
    environment = ENVIRONMENT | (variables or {})
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{shlex.join(map(str, command))} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
    return done.stdout


def timed(*command, folder, variables):
    """Run a command, and return the words for its wall time and its CPU time."""
    began = time.monotonic()
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    call(*command, folder=folder, variables=variables)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return f"{time.monotonic() - began:.0f} s, {cpu_seconds:.0f} CPU s"


def megabytes(folder):
    return sum(path.lstat().st_size for path in folder.rglob("*")) / 10**6


def is_source(name):
    return not {"__pycache__", compiled.FOLDER} & set(Path(name).parts)


def sources_in_wheel(wheel):
    with zipfile.ZipFile(wheel) as files:
        return {
            each.filename: files.read(each)
            for each in files.infolist()
            if each.filename.startswith("causalcast/") and is_source(each.filename) and not each.is_dir()
        }


def sources_installed(environment):
    (package,) = environment.glob("lib/*/site-packages/causalcast")
    files = {str(path.relative_to(package.parent)): path for path in package.rglob("*") if path.is_file()}
    return {name: path.read_bytes() for name, path in files.items() if is_source(name)}


class Distribution:
    """The files of the last commit's release, built in a scratch folder from a clone that has no tags."""

    def __init__(self, scratch, *, compiles):
        self.scratch = scratch
        self.compiles = compiles
        self.clone = scratch / "clone"
        call("git", "clone", "--no-tags", "--single-branch", ROOT, self.clone, folder=scratch)
        self.version = version(self.clone)

        built = scratch / "dist"
        links = {REPOSITORY_VARIABLE: repository(ROOT) or ""}
        call(sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", built, folder=self.clone, variables=links)
        self.sdist = built / f"causalcast-{self.version}.tar.gz"
        print(f"{self.sdist.name}: {self.sdist.stat().st_size / 10**6:.1f} MB", flush=True)

        build_wheel = (sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", built, self.sdist)
        took = timed(*build_wheel, folder=scratch, variables={MUST_COMPILE_VARIABLE: "1"} if compiles else {})
        (self.wheel,) = built.glob("*.whl")
        if compiles:
            self._make_fit_for_an_index()
        print(f"{self.wheel.name}: {self.wheel.stat().st_size / 10**6:.1f} MB, built in {took}", flush=True)

    def _make_fit_for_an_index(self):
        """Repair the wheel, since an index refuses the tag `linux_x86_64`, and check the metadata of both files."""
        tools = self.scratch / "tools" / "bin"
        call(sys.executable, "-m", "venv", tools.parent, folder=self.scratch)
        call(tools / "pip", "install", *RELEASE_TOOLS, folder=self.scratch)
        if sys.platform == "linux":
            repaired = self.scratch / "repaired"
            path = {"PATH": f"{tools}{os.pathsep}{os.environ['PATH']}"}
            call(tools / "auditwheel", "repair", "-w", repaired, self.wheel, folder=self.scratch, variables=path)
            (self.wheel,) = repaired.glob("*-manylinux*.whl")
        call(tools / "twine", "check", "--strict", self.sdist, self.wheel, folder=self.scratch)

    @contextlib.contextmanager
    def _environment(self):
        """Yield a new folder, and the folder of programs of an empty virtual environment in it."""
        with tempfile.TemporaryDirectory(dir=self.scratch) as name:
            folder = Path(name)
            call(sys.executable, "-m", "venv", folder / "venv", folder=folder)
            yield folder, folder / "venv" / "bin"

    def _url(self, source):
        git_url = self.clone.as_uri().replace("file://", "git+file://localhost")  # older pips want a host
        return {"wheel": self.wheel.as_uri(), "sdist": self.sdist.as_uri(), "git": git_url}[source]

    def try_way_in(self, source, extras, section):
        """Install only `extras` from `source`, and run the opening of a page. Return what that took."""
        with self._environment() as (folder, programs):
            environment = programs.parent
            empty = megabytes(environment / "lib")
            requirement = f"causalcast{extras} @ {self._url(source)}"
            took = timed(programs / "pip", "install", requirement, folder=folder, variables=NO_COMPILER)
            size = megabytes(environment / "lib") - empty

            core = "compiled" if self.compiles and source == "wheel" else "python"
            said = call(programs / "causalcast", "--version", folder=folder)
            assert said == f"causalcast {self.version} (store core: {core})\n", said
            differing = sources_installed(environment).items() ^ sources_in_wheel(self.wheel).items()
            assert not differing, f"not as in the wheel: {sorted({name for name, _ in differing})}"
            carry_out(section, folder, programs)
        return f"{size:.0f} MB, {took}"

    def try_demo(self, source):
        """Install without extras, do what `causalcast demo` then asks for, and run it. Return what that run took."""
        with self._environment() as (folder, programs):
            requirement = f"causalcast @ {self._url(source)}"
            call(programs / "pip", "install", requirement, folder=folder, variables=NO_COMPILER)
            demo = (programs / "causalcast", "demo")
            refused = subprocess.run(demo, cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False)
            _, is_advised, advice = refused.stderr.partition(": run ")
            assert is_advised, f"without Spark, the demonstration said:\n{refused.stdout}{refused.stderr}"
            call(*shlex.split(advice), folder=folder, variables=NO_COMPILER)
            took = timed(*demo, folder=folder, variables={"JAVA_HOME": str(find_java().parents[1])})
            assert (folder / "build" / "demo" / "demo.html").is_file()
        return took


def outdated_results():
    """Return what to do about each bundled result that `lab run --with` would not reuse. A release must have none."""
    objections = {name: reuse.objection(summary.read(BUNDLED, name), name) for name in REUSED_RESULTS}
    return [
        f"the bundled result of {name} {why}; run `causalcast lab run {name} --save {BUNDLED}`"
        for name, why in objections.items()
        if why
    ]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--plain", action="store_true", help="compile nothing, and keep no files")
    parser.add_argument("--source", choices=SOURCES, help="try only this source, and keep no files")
    options = parser.parse_args()
    if call("git", "status", "--porcelain", "--untracked-files=no", folder=ROOT):
        sys.exit("dist: the last commit is built, so commit your changes first")
    # pip makes a partial clone of a git URL. From a shallow repository, git 2.39 then starts fetches without end.
    if call("git", "rev-parse", "--is-shallow-repository", folder=ROOT).strip() == "true":
        sys.exit("dist: pip cannot install from a shallow clone; run git fetch --unshallow")
    # Between releases, a change to a protocol need not renew the results.
    if ".dev" not in VERSION and (outdated := outdated_results()):
        sys.exit("\n".join(f"dist: {each}" for each in outdated))
    with tempfile.TemporaryDirectory(prefix="causalcast-dist-") as scratch:
        distribution = Distribution(Path(scratch), compiles=not options.plain)
        sections = {page: first_example((distribution.clone / page).read_text(encoding="utf-8")) for page in EXTRAS}
        for source in [options.source] if options.source else SOURCES:
            for title, section in sections.items():
                print(f"{source}: {title}: ", end="", flush=True)
                print(f"works; installed {distribution.try_way_in(source, EXTRAS[title], section)}", flush=True)
            if source in SOURCES_OF_DEMO:
                print(f"{source}: causalcast demo: ", end="", flush=True)
                print(f"works; {distribution.try_demo(source)}", flush=True)
        if not (options.plain or options.source):
            (ROOT / "dist").mkdir(exist_ok=True)
            for file in (distribution.sdist, distribution.wheel):
                shutil.copy(file, ROOT / "dist")
                print(f"dist/{file.name}")


if __name__ == "__main__":
    main()
