"""`causalcast watch` on the folder of a queue: findings, metrics, restarts and refusals."""

import json
import shutil
import urllib.request
from pathlib import Path

import pytest

from causalcast.audit.broadcasts.live import follow
from causalcast.audit.queues.monitor import watching
from causalcast.audit.reading import text
from harness.ports import free_address
from tests.audit.internals import run_command
from tests.audit.mapping.logs import json_lines, write
from tests.audit.queues.runs import story

MAPPING = '[fields]\nprocess="process"\nevent="event"\nid="id"\ntime="time"\ntopic="topic"\n'
MAPPING += '[events]\npublished="published"\nacknowledged="acknowledged"\n'


def lines(seconds: range, lost: int) -> str:
    steps = [(n, "api published") for n in seconds] + [(n, "billing-a acknowledged") for n in seconds if n != lost]
    return json_lines(story(*(f"{n} {step} m{n}" for n, step in sorted(steps))))


@pytest.fixture
def command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits) -> list[str]:
    """The arguments of a watch that ends after its first step without lines."""
    limits(watching, PERIOD=0.0)
    follow_folder = watching.QueueWatcher.follow_folder

    def until_quiet(watcher: watching.QueueWatcher, folder: Path) -> None:
        watcher.stop = lambda quiet: quiet > 0
        follow_folder(watcher, folder)

    monkeypatch.setattr(watching.QueueWatcher, "follow_folder", until_quiet)
    write(tmp_path / "logs" / "all.log", lines(range(100), lost=40))
    mapping = write(tmp_path / "m.toml", MAPPING)
    return ["watch", str(tmp_path / "logs"), "--mapping", str(mapping), "--grace", "5", "--engine", "local"]


def written(tmp_path: Path) -> list[str]:
    files = sorted(tmp_path.glob("logs/.*/findings/*.jsonl"))
    return [json.loads(line)["message"] for file in files for line in file.read_text().splitlines()]


def test_a_notice_of_dropped_lines_forbids_a_pass_also_when_its_log_is_gone(command, tmp_path, capsys):
    write(tmp_path / "logs" / "old.log", "imjournal: 50 messages lost due to rate-limiting\n")
    assert run_command(command) == 4
    assert "dropped: the collector has dropped lines" in capsys.readouterr().err

    (tmp_path / "logs" / "old.log").unlink()
    write(tmp_path / "logs" / "all.log", lines(range(50), lost=-1))
    assert run_command(command) == 4


def test_it_goes_on_from_its_checkpoint_and_keeps_the_findings_of_one_that_does_not_fit(command, tmp_path, capsys):
    assert run_command(command) == 1
    assert f"lost: consumers never handled m40 on orders\n  {tmp_path}/logs/all.log:81" in capsys.readouterr().err
    with (tmp_path / "logs" / "all.log").open("a") as log:
        log.write(lines(range(100, 200), lost=150) + "no event\n")

    assert run_command([*command, "--json"]) == 1
    answer = json.loads(capsys.readouterr().out)
    assert answer["counts"] == answer["audit"]["counts"] == {"lost": 2}
    assert (answer["lines"]["read"], answer["lines"]["skipped"], written(tmp_path)) == (399, 1, ["m40", "m150"])

    write(tmp_path / "m.toml", MAPPING + '[promise]\ndelivery="at-least-once"\n')
    assert run_command(command) == 1
    assert "was made for another mapping: starting over" in capsys.readouterr().err
    assert written(tmp_path) == ["m40", "m150"] * 2


@pytest.mark.parametrize("fate", ["was removed", "is damaged"])
def test_it_begins_anew_without_a_whole_checkpoint_and_keeps_the_findings(command, tmp_path, capsys, fate) -> None:
    run_command(command)
    (saved,) = tmp_path.glob("logs/.*/checkpoint/*")
    saved.write_bytes(saved.read_bytes().replace(b"billing-a", b"billing-b"))
    if fate == "was removed":
        shutil.rmtree(saved.parent)
    write(tmp_path / "logs" / "all.log", lines(range(100, 200), lost=150))

    assert run_command(command) == 1
    assert f"{fate}: starting over" in capsys.readouterr().err
    assert written(tmp_path) == ["m40", "m150"]


def test_the_time_that_a_step_on_a_topic_takes_is_no_quiet() -> None:
    quiet = watching.TopicQuiet(last_step=0)

    for ended, read, expected in [(100, 0, 0), (200, 0, 0), (300, 7, 0), (305, 7, 0), (400, 7, 5), (405, 8, 0)]:
        quiet.add_step(ended, read)
        assert quiet.seconds == expected


def test_it_serves_its_figures_to_prometheus(command, monkeypatch: pytest.MonkeyPatch) -> None:
    address = free_address()
    pages = []

    def poll_and_scrape(*arguments: object) -> tuple:
        with urllib.request.urlopen(f"http://{address}/metrics") as page:
            pages.append(page.read().decode())
        return follow.poll(*arguments)

    monkeypatch.setattr(watching, "poll", poll_and_scrape)
    run_command([*command, "--metrics", address])

    for sample in ("lines_read_total 199.0", "lines_waiting 22.0", 'findings_total{kind="lost",status="violated"} 1.0'):
        assert f"causalcast_watch_{sample}\n" in pages[-1]
    assert 'causalcast_watch_log_lag_seconds{process="billing-a"}' in pages[-1]


@pytest.mark.parametrize(
    ("source", "options", "refusal"),
    [
        ("kafka://127.0.0.1:1/logs", [], "a topic needs --state"),
        ("kafka://me:secret@127.0.0.1:1", [], "'127.0.0.1:1' is no Kafka topic"),
        ("kafka://127.0.0.1:1/logs", ["--state", "unused", "--findings-topic", "logs"], "logs is audited"),
        (None, ["--findings-topic", "alerts"], "is a directory"),
        (None, ["--kafka-option", "secret"], "neither KEY=VALUE nor a file"),
        (None, ["--metrics", "nine"], "is not an address"),
        (None, ["--silence", "-1"], "silence is -1"),
        (None, ["--crashed", "a"], "does not apply to a queue"),
    ],
)
def test_a_mistake_is_named_before_anything_starts(command, capsys, source, options, refusal) -> None:
    assert run_command(["watch", source or command[1], *command[2:], *options]) == 2
    said = " ".join(capsys.readouterr().err.split())
    assert refusal in said
    assert "secret" not in said


@pytest.mark.sampled(1)
@pytest.mark.parametrize("later_pod", ["billing-a", pytest.param("billing-b", marks=pytest.mark.thorough)])
@pytest.mark.parametrize("names", [("all.log.1", "all.log"), ("monday/all.log", "tuesday/all.log")])
def test_a_backlog_that_takes_several_steps_invents_no_loss(command, tmp_path, limits, names, later_pod) -> None:
    limits(follow, BYTES_PER_STEP=1)
    logs = tmp_path / "logs"
    (logs / "all.log").unlink()
    chatter = f"{'no event ' * 1000}\n" * (text.BLOCK // 9000 + 1)

    def handled(seconds: range, pod: str) -> str:
        return json_lines(story(*(f"{n} {pod} acknowledged m{n}" for n in seconds if n != 40)))

    write(logs / "api.log", json_lines(story(*(f"{n} api published m{n}" for n in range(100)))))
    write(logs / names[0], handled(range(20), "billing-a") + chatter + handled(range(20, 60), later_pod))
    write(logs / names[1], handled(range(60, 100), "billing-a"))

    assert run_command(command) == 1
    assert written(tmp_path) == ["m40"]
