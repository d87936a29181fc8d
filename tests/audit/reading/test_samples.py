"""Files as people have them, through the commands. The other tests here make their own files of each kind."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from causalcast.cli import app
from tests.outside import SAMPLES

type Command = Callable[..., tuple[Any, str]]

pytestmark = pytest.mark.outside
TLC = r'State \d+: <(?<event>.*)>\n/\\ Host = (?<host>\S+)\n/\\ Clock = "(?<clock>.*)"'
LOCAL = ("--engine", "local", "--json")


@pytest.fixture
def command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    def run(*arguments: object) -> tuple[Any, str]:
        monkeypatch.setattr("sys.argv", ["causalcast", *map(str, arguments)])
        with pytest.raises(SystemExit) as ended:
            app.main()
        shown = capsys.readouterr()
        return ended.value.code or 0, shown.out or shown.err

    return run


@pytest.mark.parametrize(
    ("name", "found"),
    [
        *((name, {("causal-order", "tokyo")}) for name in ("subfolder", "pretty.json", "table.csv", "utf16.jsonl")),
        ("empty-log", {("absent-log", None)}),
        ("peer-without-log.jsonl", {("absent-log", "tokyo")}),
        ("reused-times", {("reused-identifier", "p")}),
        *((name, set()) for name in ("tagged.jsonl", "tagged-by-duckdb.parquet", "pandas_floats", "rotated")),
        *((f"pandas-{name}.parquet", set()) for name in ("int-names", "all-columns")),
        *((f"pandas-{name}.jsonl", set()) for name in ("schema-float", "floats")),
    ],
)
def test_traces(command: Command, name: str, found: set[tuple[str, str | None]]) -> None:
    for source in (SAMPLES / name, (SAMPLES / name).as_uri()):
        status, shown = command("audit", source, *LOCAL)

        assert (status, {(f["kind"], f["process"]) for f in json.loads(shown)["findings"]}) == (bool(found), found)


def test_sends_and_receptions_alone_are_not_judged(command: Command) -> None:
    status, shown = command("audit", SAMPLES / "misnamed-events.jsonl", *LOCAL)

    assert (status, "application" in shown) == (2, True)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        *((("shiviz", f"{name}.log"), "4 events") for name in ("shiviz_joined", "two-line-event", "bom", "half-crlf")),
        *((("shiviz", f"{name}.log"), "2 events") for name in ("crlf", "govector_timestamps", "govector_append")),
        (("shiviz", "tla_quotes.log", "--regex", TLC), "2 events"),
        (("shiviz", "delim-same-name.log", "--delimiter", "^=== (?<trace>.*) ===$"), "8 events"),
        (("shiviz", "clock-holes.log", "--gaps"), "4 events"),
        (("tla", "tla-send-receive.ndjson"), "4 events"),
        *((("opentelemetry", f"otlp_{name}.jsonl"), "2 events") for name in ("sent_twice", "empty_link", "null_links")),
        (("opentelemetry", "otlp_metrics_first.jsonl"), "metrics: 1"),
        (("opentelemetry", "otlp_spans_then_metrics.jsonl"), "metrics: 1"),
        (("opentelemetry", "otlp_namespaces.jsonl"), "2 processes"),
    ],
)
def test_imports_pass(command: Command, arguments: tuple[str, ...], said: str, tmp_path: Path) -> None:
    form, name, *options = arguments

    assert said in command("import", form, SAMPLES / name, *options, "--out", tmp_path)[1]
    assert command("audit", tmp_path, *LOCAL)[0] == 0


def test_a_gap_names_the_option(command: Command, tmp_path: Path) -> None:
    command("import", "shiviz", SAMPLES / "clock-holes.log", "--out", tmp_path)

    [finding] = json.loads(command("audit", tmp_path, *LOCAL)[1])["findings"]

    assert (finding["kind"], "--gaps" in finding["detail"]) == ("clock-gap", True)
    assert command("audit", tmp_path, "--gaps", *LOCAL)[0] == 0


def test_histories(command: Command) -> None:
    names = ("cas", "independent_set", "independent_register", "membership_nemesis")
    named = json.loads(command("history", SAMPLES / "jepsen-named-processes.json", "--json")[1])

    assert command("history", SAMPLES / "plume.txt", *(SAMPLES / f"jepsen_{name}.edn" for name in names))[0] == 0
    assert (named["sessions"], named["findings"][0]["session"]) == (2, "client-b")
