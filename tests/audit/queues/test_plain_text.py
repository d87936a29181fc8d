"""Logs of plain text: patterns, presets, and the guess."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from causalcast.audit import InputUnusable
from tests.audit.local import run_audit
from tests.audit.mapping.logs import write

DATA = Path(__file__).parent / "data"
"""What real workers logged for four jobs, of which the second fails once (in Sidekiq never), and the third always."""


def offered(logs: Path, tmp_path: Path) -> Path:
    with pytest.raises(InputUnusable, match="Check this guess") as refusal:
        run_audit(logs)
    assert "no trace file" not in str(refusal.value)
    return write(tmp_path / "offered.toml", refusal.value.offer)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("log", "handled", "redelivered", "dead_lettered", "not_judged"),
    [
        ("celery", 3, 1, 1, 0),
        ("rq", 3, 2, 1, 0),
        ("sidekiq", 3, 0, 0, 1),
        ("dramatiq-verbose", 3, 2, 1, 0),
        ("dramatiq", 0, 0, 1, 1),
    ],
)
def test_a_default_log_is_offered_its_preset(
    tmp_path: Path, log: str, handled, redelivered, dead_lettered, not_judged
) -> None:
    preset = offered(DATA / f"{log}.log", tmp_path)

    result = run_audit(DATA / f"{log}.log", mapping=preset)

    (group,) = result.queue.groups
    assert preset.read_text().startswith(f'preset = "{log.partition("-")[0]}"\n# ')
    assert (group.handled, group.redelivered, group.dead_lettered) == (handled, redelivered, dead_lettered)
    assert (result.verdict, group.not_judged) == ("pass" if handled else "inconclusive", not_judged)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("name", "publishing", "handling"),
    [
        ("{}.log", "{time} INFO [api] Published message id=m{n}", "{time} INFO [w] Received message id=m{n}"),
        ("{}", "[{time}] INFO - shop.api - sent order {n} (3 items)", "[{time}] INFO - pay - order {n} done in 0.{n}s"),
        ("{}.out", "\x1b[32m{time}\x1b[0m | INFO | Enqueued job 'j-{n}'.", "{time} | INFO | Job 'j-{n}' succeeded"),
        ("{}.json", '{{"t": "{time}", "msg": "Published #{n}"}}', '{{"t": "{time}", "msg": "Handled #{n}, took 2ms"}}'),
    ],
)
def test_the_guess_for_sentences_finds_the_lost_message(tmp_path: Path, name: str, publishing, handling) -> None:
    for process, line in (("api", publishing), ("worker", handling)):
        numbers = [n for n in range(10, 40) if (process, n) != ("worker", 25)]
        lines = (line.format(time=f"2026-03-02 09:00:{n},120", n=n) + "\n" for n in numbers)
        write(tmp_path / "logs" / name.format(process), "".join(lines))

    result = run_audit(tmp_path / "logs", mapping=offered(tmp_path / "logs", tmp_path))

    assert [each.message[-2:] for each in result.lost] == ["25"]
    assert result.counts == {"lost": 1}


@pytest.mark.sampled(2)
@pytest.mark.parametrize("grace", [None, 3])
@pytest.mark.parametrize(
    "handled_at",
    [
        lambda n: f"09:00:{n}",
        lambda n: f"09:00:{n}" if n == 15 else f"2026-03-02 09:00:{n}",
        lambda n: f"2026-03-02\N{NO-BREAK SPACE}09:00:{n}",
    ],
    ids=["no dates", "one line without a date", "no-break spaces"],
)
def test_times_without_a_date_take_that_of_the_other_lines(tmp_path: Path, handled_at, grace) -> None:
    """The worker's log begins later than the publisher's, and lacks message 25."""
    write(tmp_path / "api.log", "".join(f"2026-03-02 09:00:{n} sent {n}\n" for n in range(10, 40)))
    write(tmp_path / "worker.log", "".join(f"{handled_at(n)}.5 done {n}\n" for n in range(12, 40) if n != 25))
    mapping = {"patterns": {"published": "sent {id}", "acknowledged": "done {id}"}}

    result = run_audit(tmp_path, mapping=mapping, grace=grace)

    assert [each.message for each in result.lost] == ["25"]
    assert set(result.queue.groups[0].lag.columns["max_ms"]) == {None, 500}


def test_times_without_a_date_are_refused_beside_several_days(tmp_path: Path) -> None:
    write(tmp_path / "api.log", "2026-03-02 09:00:00 sent 1\n2026-03-03 09:00:00 sent 2\n")
    write(tmp_path / "worker.log", "09:00:01 done 1\n")

    with pytest.raises(InputUnusable, match="some times have no date"):
        run_audit(tmp_path, mapping={"patterns": {"published": "sent {id}", "acknowledged": "done {id}"}})


def test_workers_that_cannot_be_told_apart_or_dated_are_refused_with_advice(tmp_path: Path) -> None:
    for pod in "ab":
        write(tmp_path / "pods" / pod / "0.log", (DATA / "celery.log").read_text())
    write(tmp_path / "rq.log", "23:59:59 default: f() (a)\n00:00:01 default: Job OK (a)\n")

    with pytest.raises(InputUnusable, match=r'process = "\{\$folder\}/\{\$file\}"'):
        run_audit(tmp_path / "pods", mapping="celery")
    with pytest.raises(InputUnusable, match="cross midnight"):
        run_audit(tmp_path / "rq.log", mapping="rq")


def test_workers_whose_folders_have_one_name_are_told_apart_by_the_folder_above(tmp_path: Path) -> None:
    for pod in "ab":
        write(tmp_path / pod / "logs" / "0.log", (DATA / "celery.log").read_text())

    with pytest.raises(InputUnusable, match=r'process = "\{\$parent\}/\{\$file\}"'):
        run_audit(tmp_path, mapping="celery")
    assert run_audit(tmp_path, mapping={"preset": "celery", "fields": {"process": "{$parent}/{$file}"}}).events


@pytest.mark.parametrize(("sorters_of_each", "event"), [(1, "acknowledged"), (3, "deliver")])
def test_a_guess_needs_no_known_word(tmp_path: Path, sorters_of_each: int, event: str) -> None:
    """Neither the fields' names nor the word for handling are known. Parcel 25 is never sorted."""
    lines = ["at=2026-03-02T09:00:10Z host=sorter-0 what=boot"]
    for n in range(10, 40):
        lines.append(f"at=2026-03-02T09:00:{n}Z host=gate what=enqueue parcel=P{n}")
        sorters = [(n + each) % 3 for each in range(sorters_of_each) if n != 25]
        lines += [f"at=2026-03-02T09:00:{n}.5Z host=sorter-{each} what=sorted parcel=P{n}" for each in sorters]
    logs = write(tmp_path / "logs" / "depot.log", "\n".join(lines) + "\n").parent

    mapping = offered(logs, tmp_path)

    assert f'{event} = "sorted"' in mapping.read_text()
    assert [each.message for each in run_audit(logs, mapping=mapping).lost] == ["P25"] * sorters_of_each


def test_logs_that_allow_no_guess_get_a_form(tmp_path: Path) -> None:
    write(tmp_path / "logs" / "app.log", "2026-03-02 09:00:00 INFO Dienst gestartet\n")

    assert "[patterns]" in offered(tmp_path / "logs", tmp_path).read_text()


@pytest.mark.parametrize("handling", ["{process}: handled {id}", r"(?<process>\w+): handled (?P<id>[\w.]+\w)"])
def test_templates_and_expressions_read_a_broadcast_too(tmp_path: Path, handling: str) -> None:
    lines = ["shop: sent a.1, b", "shop: sent a.2", "mail: unhandled a.1", "mail: handled a.2.", "mail: handled a.1"]
    patterns = {"broadcast": "{process}: sent {id}", "deliver": handling}

    result = run_audit(write(tmp_path / "all.log", "\n".join(lines)), mapping={"patterns": patterns})

    assert [(each.kind, each.process, each.message, each.line) for each in result.findings] == [
        ("fifo-order", "mail", "a.2", 4)
    ]


def test_the_first_command_works_without_spark_and_posix_on_an_ascii_terminal(tmp_path: Path) -> None:
    (tmp_path / "w.log").write_text("".join(f"2026-03-02 09:00:0{n} Done 7 for a café\n" for n in range(2)), "utf-8")
    (tmp_path / "m.toml").write_text('[patterns]\nacknowledged = "Done {id} for"')
    absent = "import sys; sys.modules.update(dict.fromkeys(['pyspark', 'fcntl', 'resource', 'termios']))"
    line = [sys.executable, "-c", f"{absent}; from causalcast.cli import main; main()", "audit", "w.log"]
    ascii_only = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}

    done = subprocess.run(
        [*line, "--mapping", "m.toml", "--out", "out"], cwd=tmp_path, env=ascii_only, capture_output=True, check=False
    )

    assert done.returncode == 1, done.stderr
    assert b"Spark is not installed" in done.stderr
    assert b"caf\\u00e9" in done.stdout  # as JSON has it
