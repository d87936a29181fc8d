"""Logs and mappings on an operator's bad days: the right verdict, or a message that names the cause."""

import gzip
import json
import random
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit import InputUnusable
from causalcast.audit.mapping.times import nanoseconds
from tests.audit.internals import run_command
from tests.audit.local import run_audit
from tests.audit.mapping.logs import MAPPING, START, json_lines, logfmt, mapping, record, run, sheet, story, write
from tests.effort import examples

HEALTHY = story(*(f"shop published {n} t" for n in "abcd"), *(f"mail handled {n} t" for n in "abcd"))
TOML = """# größe
[fields]
process = "service.name"
event = "event"
id = "msg.id"
[events]
broadcast = "published"
deliver = "handled"
"""


def said(result) -> str:
    return "\n".join([*(finding.detail for finding in result.findings), *result.notes])


@pytest.mark.parametrize(
    ("lines", "counts", "text"),
    [
        (["shop published a t", "shop published a t", "mail handled a t"], {}, r"retries (1, the first at rows:2)"),
        (["shop published a t", "shop published a t", *["mail handled a t"] * 2], {"duplicate": 1}, "again (rows:4)"),
        (["shop published a t", "pay handled a t", "pay published a u", "shop handled a u"], {}, ""),
        (["shop published a t", "mail handled a"], {}, ""),
        (["shop published a", "mail handled a t"], {}, ""),
        (
            ["shop published a t", "mail handled z t", "mail handled a t", "mail handled y t"],
            {"not-broadcast": 1},
            "mail got z on t (rows:2), which no log shows as published, and 1 more such",
        ),
        (["shop published a t", "mail handled a t", "mail handled a u"], {"not-broadcast": 1}, "got a on u (rows:3)"),
        (
            ["shop published a t", "pay handled a t", "pay published a t"],
            {"reused-identifier": 1, "undelivered": 1},
            "pay published a on t (rows:3), as rows:1 does",
        ),
        (["shop published a t", "mail handled a t", "db vacuumed"], {}, "they log no mapped event: db"),
        (["shop published a t", "mail \uff28ANDLED. a t", "mail retried a t"], {}, "these events: 'retried' (1)"),
        (
            ["shop published a t", "mail handled a t", "mail handled"],
            {"absent-log": 1},
            "rows:3: the event needs its id",
        ),
    ],
)
def test_ids_that_repeat_or_lack_their_other_half(lines: list[str], counts: dict, text: str) -> None:
    result = run_audit(story(*lines), mapping=MAPPING)

    assert result.counts == counts
    assert text in said(result)


def test_fields_may_be_lists_numbers_made_of_several_or_the_name_of_the_file(tmp_path: Path) -> None:
    write(tmp_path / "shop.log", [{"m": f"sent order {n}", "p": 0, "o": n, "t": "x"} for n in (1, 2)])
    write(tmp_path / "mail.log.1", [{"m": "listen", "t": ["x", "y"]}, {"m": "got", "batch": ["0/2", "0/1"]}])
    fields = {"process": "$file", "event": "m", "id": ["batch", "{p}/{o}"], "topic": "t"}
    events = {"broadcast": "sent order *", "deliver": "got", "subscribe": "listen"}

    result = run_audit(tmp_path, mapping={"fields": fields, "events": events})

    assert [(f.kind, f.process, f.message, f.line) for f in result.findings] == [("fifo-order", "mail", "0/2", 2)]


@pytest.mark.parametrize("timed", [True, False])
@pytest.mark.parametrize(
    "names", [("a.log.10.gz", "a.log.2", "a.log"), ("a.log-20231231", "a.log-20240101.gz", "a.log")]
)
def test_rotated_files_are_read_from_the_oldest_on(tmp_path: Path, names: tuple[str, ...], timed: bool) -> None:
    rows, records, _ = run(4)
    text = json_lines(records).encode()
    for name, part in zip(names, (text[:5000], text[5000:9000], text[9000:]), strict=True):  # cut within lines
        write(tmp_path / name, gzip.compress(part) if name.endswith("gz") else part)

    assert run_audit(tmp_path, mapping=mapping({} if timed else {"time": None})).counts == run_audit(rows).counts


@pytest.mark.parametrize(
    ("files", "fields", "refusal"),
    [
        ({"z.log": HEALTHY[:6], "a.log": HEALTHY[6:]}, {}, None),
        ({"z.log": HEALTHY[:6], "a.log": HEALTHY[6:]}, {"time": None}, "mail has events in .* no times say which"),
        ({"a.log": HEALTHY[::2], "b.log": HEALTHY[1::2]}, {}, "mail has events in .* at the same time"),
        ({"all.log": HEALTHY, "mail.log": HEALTHY[4:]}, {}, "if one file copies the other"),
        ({"a.log": HEALTHY[::-1]}, {}, None),
    ],
)
def test_an_order_that_the_lines_do_not_tell_is_not_guessed(tmp_path: Path, files: dict, fields: dict, refusal) -> None:
    for name, records in files.items():
        write(tmp_path / name, records)
    if refusal is None:
        assert run_audit(tmp_path, mapping=mapping(fields)).counts == {}
    else:
        with pytest.raises(InputUnusable, match=refusal):
            run_audit(tmp_path, mapping=mapping(fields))


def test_times_give_the_order_on_request(tmp_path: Path) -> None:
    rows, records, _ = run(5)
    coarse = [each | {"at": START + number // 4} for number, each in enumerate(records)]
    write(tmp_path / "newest-first" / "all.csv", sheet(coarse[::-1]))
    random.Random(0).shuffle(records)
    for part in range(3):
        write(tmp_path / "shuffled" / f"part-{part}.json", records[part::3])

    for folder in ("newest-first", "shuffled"):
        assert run_audit(tmp_path / folder, mapping=mapping(order="time")).counts == run_audit(rows).counts
    assert "Times step back" in said(run_audit([*HEALTHY[:6], HEALTHY[7], HEALTHY[6]], mapping=MAPPING))


@pytest.mark.parametrize(
    "value",
    [
        *("2023-11-14T22:13:20.5Z", "2023-11-14 22:13:20,500", "2023/11/14 22:13:20.500", "2023-11-14T23:13:20.5+0100"),
        *("2023-11-14 23:13:20.5 +0100 CET", 1700000000.5, "1700000000,5", 1700000000500, 1700000000500000000),
    ],
)
def test_times_are_read_as_loggers_write_them(value: object) -> None:
    assert nanoseconds([value, None], None).to_pylist() == [1700000000500000000, None]
    assert nanoseconds([value, "2023-11-14", "1/2/2024 12:00", 45000.5, True], None).null_count == 4


@pytest.mark.parametrize(
    ("name", "content", "text"),
    [
        ("pay.log", '{"service": {"name": "pay"}, "eve', "pay.log:1: not JSON"),
        ("pay.log", "x\n" + str(record("pay", "handled", "a")), "pay.log:2: it seems to be an event, but is neither"),
        ("pay.log", json_lines([{"log": json.dumps(HEALTHY[4])}]), "has no event; its fields are log"),
        ("pay.log", "INFO up\nINFO handled a\n", "pay.log:2 seems to be an event"),
        ("pay.log", 'event=handled service.name=pay msg.id="a', "has no msg.id; its fields are event, service.name"),
        ("pay.csv", "service.name,event,msg.id\npay,handled,1.23457E+18\n", "a spreadsheet has rounded"),
        ("pay.csv", "service.name,event,msg.id\npay,handled,a,b\n", "pay.csv:2: 4 cells"),
        ("pay.log", "", "pay.log is empty"),
        ("pay.log.zip", b"PK\x03\x04", "archive"),
        ("pay.log.tmp", logfmt(HEALTHY), "pay.log.tmp"),
    ],
)
def test_events_that_are_not_understood_never_pass(tmp_path: Path, name: str, content: str, text: str) -> None:
    write(tmp_path / "all.log", HEALTHY)
    write(tmp_path / name, content)

    result = run_audit(tmp_path, mapping=MAPPING)

    assert result.counts == {"absent-log": 1}
    assert text in said(result)


def test_other_files_beside_the_logs_are_only_noted(tmp_path: Path) -> None:
    write(tmp_path / "all.log", HEALTHY)
    write(tmp_path / "nginx.log", "GET / 200\n")
    write(tmp_path / "README.md", json_lines(HEALTHY))

    result = run_audit(tmp_path, mapping=write(tmp_path / "mapping.txt", TOML), out=tmp_path / "out")

    assert result.counts == {}
    assert all(name in said(result) for name in ("nginx.log", "README.md"))


@pytest.mark.parametrize(
    "saved",
    [
        *(TOML.encode(name) for name in ("utf-8-sig", "utf-16")),
        *(TOML.replace("\n", end) for end in ("\r\n", "\r", " \t\n\n  ")),
        TOML.replace("fields", "Fields").replace("deliver", "DELIVER").replace('"handled"', "' Handled '").strip(),
    ],
)
def test_a_mapping_is_read_however_it_was_saved(tmp_path: Path, saved: str | bytes) -> None:
    assert run_audit(HEALTHY, mapping=write(tmp_path / "m.toml", saved)).deliveries == 4


@pytest.mark.parametrize(
    ("old", "new", "refusal"),
    [
        ('"msg.id"', "\u201cmsg.id\u201d", r"line 5.*replace the character '\\u201c'"),
        ('id = "msg.id"', "id: msg.id", 'line 5.*write key = "value"'),
        ("process", "proces", r"\[fields\] has no key 'proces': did you mean process"),
        ('id = "msg.id"', "", r"\[fields\] lacks id"),
        ('deliver = "handled"', 'receive = "handled"', r"\[events\] lacks deliver"),
        ('"handled"', '["handled", "published"]', "'published' means both"),
        ('"handled"', "true", "deliver is True, expected a name"),
        ("# größe", "version = 2", "version 2.*upgrade"),
        ("# größe", 'options = { order = "time" }', "needs the field time"),
        ("# größe", 'options = { time_unit = "min" }', "expected one of s, ms, us, ns"),
        ("# größe", 'options = { grace = "2s" }', "got `str` - at `grace`"),
        ("# größe", 'options = { wildcards = "kafka" }', "m.toml: .*no wildcards of 'kafka'"),
        ('"event"', '"kind"', "no line of .* has the field kind; the fields are service.name, event, msg.id"),
        ('"msg.id"', '"id"', "rows:1: the event needs its id, but has no id; its fields are service.name"),
        ('"service.name"', '"service"', "rows:1: service is .*, expected text"),
        ('"published"', '"sent"', r"no line has 'sent' in event; the other events are 'published' \(4\)"),
        ('"handled"', '"handeld"', r"no line has 'handeld' in event; the other events are 'handled' \(4\)"),
    ],
)
def test_a_mistake_in_the_mapping_is_named(tmp_path: Path, old: str, new: str, refusal: str) -> None:
    with pytest.raises(InputUnusable, match=refusal):
        run_audit(HEALTHY, mapping=write(tmp_path / "m.toml", TOML.replace(old, new)))


def test_the_command_prints_its_offer_so_that_it_can_be_saved(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    also_at_pay = [record("pay", "handled", n, "t", 9) for n in "abcd"]
    command = ["audit", str(write(tmp_path / "all.log", logfmt([*HEALTHY[:-1], *also_at_pay]))), "--engine", "local"]
    assert run_command(command) == 2
    offered = write(tmp_path / "m.toml", capsys.readouterr().err.partition("\n\n")[2])

    assert run_command([*command, "--mapping", str(offered), "--json"]) == 1

    (finding,) = json.loads(capsys.readouterr().out)["findings"]
    assert [finding[key] for key in ("kind", "message", "file", "line")] == ["undelivered", "d", command[1], 4]


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(st.characters(), max_size=5),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(["id", "name", ""]), inner, max_size=2),
    max_leaves=4,
)


@settings(max_examples=examples(gate=5, full=25), deadline=None)
@given(st.dictionaries(st.sampled_from(["service", "event", "msg", "subject", "at"]), VALUES), st.binary(max_size=30))
def test_any_values_and_bytes_get_a_verdict_or_a_refusal(tmp_path_factory, changes: dict, noise: bytes) -> None:
    folder = tmp_path_factory.mktemp("any")
    write(folder / "all.log", json_lines([*HEALTHY, HEALTHY[0] | changes, HEALTHY[-1] | changes]).encode() + noise)

    assert run_audit(folder, mapping=MAPPING).events >= len(HEALTHY)
    with pytest.raises(InputUnusable):
        run_audit(folder)


def test_a_window_leaves_out_its_edges_and_names_every_loss_between_them() -> None:
    lines = [("shop", "published", n, n) for n in range(40)] + [("mail", "handled", n, n + 1.5) for n in range(40)]
    cut = [record(process, event, f"m{n}", "t", at) for process, event, n, at in lines if 5 <= at < 35]
    lossy = [each for each in cut if each["event"] == "published" or each["msg"]["id"] not in ("m15", "m25")]

    healthy = run_audit(cut, mapping=mapping(window=True, grace=2))

    assert healthy.counts == {}
    assert "within 2 s of the start or end of the logs: 5 messages" in said(healthy)
    lost = run_audit(lossy, mapping=mapping(window=True), grace=2).lost
    assert [(each.receiver, each.message, each.line) for each in lost] == [("mail", "m15", 11), ("mail", "m25", 21)]
    with pytest.raises(InputUnusable, match="window = true needs a grace"):
        run_audit(cut, mapping=mapping(window=True))
