"""`watch` with a mapping shows each habit once, with ids and lines, wherever its steps fall."""

import random
from collections.abc import Iterable
from pathlib import Path

import pytest

from causalcast.audit import Finding, watch
from causalcast.audit.broadcasts.findings.habits import HABITS
from causalcast.audit.broadcasts.live import translator
from causalcast.audit.broadcasts.live import watcher as watching
from causalcast.audit.mapping.file import load_mapping
from tests.audit.local import run_audit
from tests.audit.mapping.logs import MAPPING, SHAPES, by_service, json_lines, mapping, record, run, story, write

SWAPPED = story("shop published a t", "shop published b t", "mail handled b t", "mail handled a t")


@pytest.fixture(autouse=True)
def quick(limits) -> None:
    limits(watching, PERIOD=0)


def followed(folder: Path, steps: Iterable[dict[str, str]], tables: dict = MAPPING) -> watching.FolderWatcher:
    """Append each step's texts to their files, and let a new watcher go on from the state of the last."""
    for texts in steps:
        for name, text in texts.items():
            with (folder / name).open("a", newline="") as file:
                file.write(text)
        watcher = watching.FolderWatcher(folder, engine="local", mapping=load_mapping(tables))
        assert not watcher.discarded
        watcher.run(lambda _: None, lambda quiet: quiet > 0)
    return watcher


def cut(text: str, parts: int, chance: random.Random) -> list[str]:
    at = [0, *sorted(chance.randrange(len(text)) for _ in range(parts - 1)), len(text)]
    return [text[first:last] for first, last in zip(at, at[1:], strict=False)]  # noqa: RUF007


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("seed", "shape"), [*enumerate(["nested.jsonl", "logfmt.log", "table.csv", "noisy.out", "no-ending"])]
)
def test_each_habit_is_shown_once_wherever_the_steps_fall(tmp_path: Path, seed: int, shape: str) -> None:
    _, records, _ = run(2 * seed, 200)
    chance, logs = random.Random(seed), by_service(records) if seed else {"all": records}
    parts = {f"{number}-{shape}": cut(SHAPES[shape](log), 5, chance) for number, log in enumerate(logs.values())}

    watcher = followed(tmp_path, ({name: texts[step] for name, texts in parts.items()} for step in range(5)))

    batch, shown = run_audit(tmp_path, mapping=MAPPING), watcher.findings()
    topics = {each["msg"]["id"]: each["msg"]["subject"] for each in records if "msg" in each}
    habits = [(f["process"], HABITS[f["kind"]], topics[f["cause"] or f["message"]]) for f in shown]
    expected = {(f.process, HABITS[f.kind], topics[f.culprit]) for f in batch.findings}
    assert len(habits) == len(set(habits)) > 0
    assert {habit for habit in expected if habit[1] != "lost"} <= set(habits) <= expected
    assert watcher.progress.window.rows_read == batch.events
    for found in shown:
        assert found["message"] in Path(found["file"]).read_text().splitlines()[found["line"] - 1]


def test_the_verdict_is_the_audits(tmp_path: Path) -> None:
    write(tmp_path / "all.log", [*SWAPPED, record("shop", "published", "c", "t", 9)])
    shown: list[Finding] = []

    result = watch(tmp_path, mapping=MAPPING, engine="local", on_finding=shown.append, stop=lambda: bool(shown))

    assert [(f.kind, f.message, f.cause, f.line) for f in shown] == [("fifo-order", "b", "a", 3)]
    assert (result.verdict, result.counts) == ("fail", {"fifo-order": 1, "undelivered": 1})
    assert any(f"c on t (from {tmp_path}/all.log:5)" in note for note in result.notes)


def test_ids_and_lines_are_forgotten_with_the_rows(tmp_path: Path) -> None:
    def step(number: int) -> dict[str, str]:
        ids = [f"{number}-{each}" for each in range(20)]
        return {"all.log": json_lines([record(*who, id_, "t") for id_ in ids for who in (SHOP, MAIL)])}

    SHOP, MAIL = ("shop", "published"), ("mail", "handled")  # noqa: N806
    watcher = followed(tmp_path, [*map(step, range(24)), {"all.log": json_lines(SWAPPED)}])

    assert len(watcher.progress.translator.ids) < 300
    assert [(found["message"], found["line"]) for found in watcher.findings()] == [("b", 24 * 40 + 3)]


def test_a_publisher_whose_log_comes_late_causes_no_false_finding(tmp_path: Path, limits) -> None:
    limits(translator, MAX_WAIT_STEPS=1)
    shop, mail = story(*(f"shop published {n} t" for n in "ab")), story(*(f"mail handled {n} t" for n in "ab"))
    steps = [{"mail.log": json_lines(mail[:1])}, {"mail.log": "idle\n"}, {"shop.log": json_lines(shop)}]

    watcher = followed(tmp_path, [*steps, {"mail.log": json_lines(mail[1:])}])

    assert (watcher.progress.window.total["missing-cause"], watcher.findings()) == (1, [])


def test_a_log_is_followed_through_a_rotation_and_files_with_equal_lines_are_two(tmp_path: Path) -> None:
    tables = mapping({"process": "$file", "time": None})
    first, second = (json_lines([each]) for each in SWAPPED[2:])
    followed(tmp_path, [{"shop.log": json_lines(SWAPPED[:2]), "one.log": first, "two.log": first}], tables)
    (tmp_path / "one.log").rename(tmp_path / "one.log.1")

    watcher = followed(tmp_path, [{"one.log": second, "two.log": second}], tables)

    assert watcher.progress.window.total == {"fifo-order": 2}


def test_an_unknown_order_ends_the_judging_and_another_mapping_begins_anew(tmp_path: Path) -> None:
    watcher = followed(
        tmp_path, [{"a.log": json_lines([*SWAPPED[:2], SWAPPED[3]])}, {"b.log": json_lines(SWAPPED[2:3])}]
    )

    assert "b.log:1 may be earlier than" in watcher.progress.needs_batch[0]
    assert watching.FolderWatcher(tmp_path, engine="local", mapping=load_mapping(mapping({"time": None}))).discarded
