"""The pages say what the programs do."""

import ast
import doctest
import functools
import importlib
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import markdown
import pytest
import typer
from typer.testing import CliRunner

from causalcast.audit.mapping.file import FIELDS
from causalcast.audit.mapping.presets import PRESETS
from causalcast.audit.mapping.promise import QUEUE_EVENTS, QUEUE_FIELDS
from causalcast.cli.app import app
from causalcast.protocols import STACKS
from causalcast.testing import Cluster
from causalcast.trace import EVENTS, TraceEvent

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([*(ROOT / "docs").rglob("*.md"), *ROOT.glob("*.md")])
GUIDES_BESIDE_CODE = sorted(
    path for folder in ("deploy", "examples", "src", "tests", "tools") for path in (ROOT / folder).rglob("README.md")
)


def page(name: str) -> str:
    return (ROOT / "docs" / name).read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "script",
    [
        "reference_tables.py",
        "operation_tables.py",
        "audit_tables.py",
        "alert_rules.py",
        "listings.py",
        "choosing_charts.py",
        "api_reference.py",
    ],
)
def test_the_tables_that_scripts_write_are_current(script: str) -> None:
    done = subprocess.run(
        [sys.executable, str(ROOT / "tools" / "scripts" / script), "--check"],
        capture_output=True,
        text=True,
        check=False,
        timeout=110,
    )
    assert done.returncode == 0, done.stderr


@functools.cache
def rendered(path: Path) -> str:
    return markdown.markdown(path.read_text(encoding="utf-8"), extensions=["fenced_code", "tables", "toc"])


def commands() -> dict:
    found = dict(typer.main.get_command(app).commands)
    return found | {f"lab {name}": command for name, command in found["lab"].commands.items()}


def test_every_command_is_described_and_its_help_has_no_emoji() -> None:
    for name in commands():
        assert f"`causalcast {name}`" in page("reference/cli.md")
        assert max(CliRunner().invoke(app, [*name.split(), "--help"]).stdout) < "\u2600", name


def test_the_page_of_options_has_the_help_of_every_option() -> None:
    options = page("reference/cli.md")
    helps = [each.help for command in commands().values() for each in command.params if each.help]
    assert len(helps) > 100
    assert [text for text in helps if " ".join(text.split()) not in options] == []


def test_every_command_line_in_the_pages_has_only_options_that_exist() -> None:
    options = {name: {flag for each in command.params for flag in each.opts} for name, command in commands().items()}
    for path in PAGES:
        text = path.read_text(encoding="utf-8").replace("\\\n", "")
        for name, rest in re.findall(r"(?m)(?:^ +|\$ |`|^(?=.* --))causalcast ((?:lab )?[a-z][a-z-]*)([^`|\n]*)", text):
            assert set(re.findall(r"--[a-z][a-z0-9-]*", rest)) - {"--help"} <= options[name], (path.name, name, rest)


def test_stacks_take_a_line_each_and_a_name_gives_the_rest() -> None:
    lines = CliRunner().invoke(app, ["stacks"]).stdout.partition("baselines:\n\n")[2].partition("\n\n")[0].splitlines()
    assert [line.split()[0] for line in lines[1:]] == list(STACKS)
    assert STACKS["tcb"].source in CliRunner().invoke(app, ["stacks", "tcb"]).stdout


@pytest.mark.parametrize("package", ["", ".audit", ".datatypes", ".protocols", ".simulation", ".trace"])
def test_the_api_reference_has_every_exported_name(package: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "tools/scripts")
    hook = importlib.import_module("api_reference").on_page_markdown
    text = "".join(page(f"reference/{each.name}") for each in ROOT.glob("docs/reference/api*.md"))
    exported = set(importlib.import_module(f"causalcast{package}").__all__)
    assert exported <= set(re.findall(r"(?m)^- \[`(?:\S+\.)?(\w+)`\]", text))
    assert exported <= set(re.findall(r"(?m)^### `\S+\.(\w+)`$", hook(text)))


def test_the_page_of_exceptions_says_what_to_do_about_each() -> None:
    advice, _, entries = page("reference/api-errors.md").partition("\n## ")
    assert [name for name in re.findall(r"(?m)^- \[(`\w+`)\]", entries) if name not in advice] == []


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.name)
def test_the_page_renders_whole_and_is_in_the_navigation(path: Path) -> None:
    prose = re.sub(r"(?s)<pre>.*?</pre>", "", rendered(path))
    assert not re.findall(r"(?m)^(?:<p>)? *(?:\||- |```).*", prose), "a table, list or code block is cut"
    assert not re.search(r"--8 ?<", path.read_text(encoding="utf-8")), "use tools/scripts/listings.py"
    assert path.parent == ROOT or f": {path.relative_to(ROOT / 'docs')}\n" in (ROOT / "mkdocs.yml").read_text(
        encoding="utf-8"
    )


@pytest.mark.parametrize("name", ["internals/broadcast.md", "../src/causalcast/store/README.md"])
def test_every_method_on_the_way_of_a_write_is_in_its_class(name: str) -> None:
    text = page(name).partition("## Design decisions")[0]
    methods = set()
    for file in re.findall(r"`([\w/]+\.py)`", text):  # from the source, since a compiled class hides its C methods
        for node in ast.parse((ROOT / "src/causalcast" / file).read_text(encoding="utf-8")).body:
            if isinstance(node, ast.ClassDef):
                methods |= {(node.name, each.name) for each in node.body if hasattr(each, "name")}
    named = re.findall(r"`([A-Z]\w+)\.(\w+)`", text)
    assert len(named) > 30
    assert [each for each in named if each not in methods] == []


def test_every_module_and_function_on_the_way_of_a_log_line_exists() -> None:
    text = page("../src/causalcast/audit/README.md").partition("## Design decisions")[0]
    audit = ROOT / "src/causalcast/audit"
    assert [path for path in re.findall(r"`(\w+\.py|\w+/[\w/.]*)`", text) if not (audit / path).exists()] == []
    named = re.findall(r"`(stages|checks|batch|verdict)\.(\w+)`", text)
    assert len(named) > 5
    sources = {module: (audit / f"queues/{module}.py").read_text(encoding="utf-8") for module, _ in named}
    assert [name for module, name in named if f"\ndef {name}(" not in sources[module]] == []


def test_the_page_of_the_trace_names_every_field_and_event() -> None:
    text = page("addons/audit/broadcasts.md")
    assert not {name for name in (*TraceEvent.__struct_fields__, *EVENTS) if f"`{name}`" not in text}


def test_the_pages_of_the_mapping_name_every_field_event_and_preset() -> None:
    assert [name for name in (*FIELDS, *PRESETS) if f"| `{name}` |" not in page("addons/audit/mapping.md")] == []
    assert [name for name in (*QUEUE_FIELDS, *QUEUE_EVENTS) if f"`{name}`" not in page("addons/audit/queues.md")] == []


def test_every_link_between_pages_and_from_the_readme_leads_somewhere() -> None:
    for source in (*PAGES, *GUIDES_BESIDE_CODE):
        for file, anchor in re.findall(r'(?:href|src)="([^"#:]*)(?:#([^"]*))?"', rendered(source)):
            target = source.parent / file if file else source
            assert target.exists(), f"{source.name}: {file}"
            assert not anchor or f'id="{anchor}"' in rendered(target), f"{source.name}: {file}#{anchor}"


def as_mkdocs_page(path: Path) -> SimpleNamespace:
    return SimpleNamespace(file=SimpleNamespace(src_uri=path.relative_to(ROOT / "docs").as_posix()))


def test_no_link_of_the_built_site_leaves_the_manual(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "tools/scripts")
    names = re.findall(r"- tools/scripts/(\w+)\.py", (ROOT / "mkdocs.yml").read_text(encoding="utf-8"))
    for path in (ROOT / "docs").rglob("*.md"):
        text = path.read_text(encoding="utf-8")
        for name in names:
            text = importlib.import_module(name).on_page_markdown(text, page=as_mkdocs_page(path))
        targets = [(path.parent / file).resolve() for file in re.findall(r"\]\((\.\./[^)#]+)", text)]
        assert [each for each in targets if not each.is_relative_to(ROOT / "docs")] == [], path.name


def test_the_built_site_links_to_the_repository_if_it_has_an_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "tools/scripts")
    monkeypatch.setenv("CAUSALCAST_REPOSITORY", "https://git.example/a/b.git")
    hook = importlib.import_module("source_links").on_page_markdown
    built = hook("[x](../../tests/README.md#audit) [y](../y.md)", as_mkdocs_page(ROOT / "docs/guide/bus.md"))
    assert built == "[x](https://git.example/a/b/blob/main/tests/README.md#audit) [y](../y.md)"


def test_every_test_named_for_a_situation_or_an_erratum_is_there() -> None:
    source = "".join(file.read_text(encoding="utf-8") for file in (ROOT / "tests").rglob("test_*.py"))
    named = re.findall(r"`(test_\w+)`", page("../tests/README.md") + page("research/errata.md"))
    assert len(named) > 30
    assert [name for name in named if f"def {name}(" not in source] == []


@pytest.mark.parametrize(("name", "fewest_rows"), [("operate/troubleshooting.md", 25), ("addons/store/runbook.md", 20)])
def test_every_text_that_a_page_of_symptoms_quotes_is_in_the_source(name: str, fewest_rows: int) -> None:
    source = "".join(file.read_text(encoding="utf-8") for file in (ROOT / "src").rglob("*.py"))
    source = re.sub(r'"\n *f?"', "", source)  # joins the strings that go on in the next line
    tables = re.findall(r"(?m)^\| (?:Text|The log says) \|.*\n((?:\|.*\n)+)", page(name))
    cells = [row.split("|")[1] for table in tables for row in table.splitlines()[1:]]
    assert len(cells) > fewest_rows
    for cell in cells:
        texts = re.findall(r"`(.+?)`", cell)
        assert texts, cell
        assert [part for text in texts for part in text.split(" … ") if part not in source] == []


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("name", ["addons/datatypes/index.md", "../examples/editor/README.md"])
def test_the_sessions_in_a_page_print_what_they_show(name: str, seed: int) -> None:
    session = "\n".join(re.findall(r"(?ms)^```pycon\n(.*?)^```$", page(name)))
    with Cluster(seed) as cluster:
        examples = doctest.DocTestParser().get_doctest(session, {"cluster": cluster}, name, name, 0)
        failed, attempted = doctest.DocTestRunner(verbose=False).run(examples)
    assert attempted
    assert not failed
