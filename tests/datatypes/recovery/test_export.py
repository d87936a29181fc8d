"""Values are exported and loaded with their types."""

import math
import re
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import pytest

from causalcast import datatypes
from causalcast.cli.members.keeper import Keeper
from causalcast.daemon.control import LeaveRequest
from causalcast.datatypes import FormatError, SyncReplica, VersionError
from causalcast.datatypes.crdts.map import TYPES
from causalcast.datatypes.recovery.handles import HANDLES
from harness.ports import free_address
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.datatypes import internals

STORED = Path(__file__).with_name("export-1.jsonl")
PLAIN = [None, True, -1, 1.0, -math.inf, "é\n\u2028", b"\xff", {1: [2]}, {"$date": "x"}, {"a": {"b": b""}}, []]
PLAIN += [datetime(2026, 1, 2, 3, tzinfo=UTC), date(2026, 1, 2), time(1), timedelta(1), UUID(int=1), Decimal("1.10")]


def fill(replica) -> None:
    inner = replica.map("map").map("")
    for _ in range(3):
        inner.counter("huge").increment(2**63 - 1)
    replica.counter("zero").increment(0)
    replica.flag("on").enable()
    replica.flag("wary", disable_wins=True).enable()
    replica["plain"], replica["none"] = PLAIN, None
    replica.multi_value_register("many").set([1])
    for name, value in {"number": 1.5, "bytes": b"\0", "empty": ""}.items():
        inner.cell(name).set(value)
    elements = [1, "1", b"1", (1, b"2"), UUID(int=2), date(2026, 1, 1)]
    for handle in (replica.set("set"), replica.set("wary set", remove_wins=True), replica.grow_only_set("grows")):
        handle.update(elements)
    replica.sorted_set("scores").add("ada", math.inf)
    replica.text("text").append("héllo 🌍")
    replica.sequence("list").extend(PLAIN)
    board = replica.sequence("board")
    board.append({"a": "plain dict"})
    board.append_map()
    board.append_text()
    board.append_map({"title": "card"}).sequence("notes").append_text("note")
    board.move(3, 0)


def test_every_type_comes_back_as_it_was_and_a_load_can_be_repeated(cluster, tmp_path: Path) -> None:
    assert set(HANDLES) == {kind.title for kind in TYPES.values()}
    a, b = cluster.replica("a"), cluster.replica("b")
    fill(a)
    values = a.value
    cluster.run(a.export(tmp_path / "first"))
    assert (tmp_path / "first").read_bytes() == STORED.read_bytes()
    assert all(f'"type":"{title}"' in STORED.read_text(encoding="utf-8") for title in HANDLES)
    a.clear()
    a["text"], a["other"] = "is replaced", "stays"
    for _ in range(2):
        cluster.run(a.load(STORED))
    cluster.settle()
    assert b.pop("other") == "stays"
    assert b.value == values
    cluster.run(b.export(tmp_path / "second"))
    assert (tmp_path / "second").read_bytes() == STORED.read_bytes()


def test_values_larger_than_a_message_are_loaded_in_parts(cluster, tmp_path: Path) -> None:
    a = cluster.replica("a", frame_limit=2**16)
    for step in range(20):
        a.text("t").append("🌍" * 2000)
        a.cell("c").append(bytes(8000))
        a.set("s").update(range(step * 50, step * 50 + 50))
    values = a.value
    assert cluster.run(a.export(tmp_path / "file")) == 3
    a.clear()
    cluster.run(a.load(tmp_path / "file"))
    assert a.value == values


def test_a_file_that_cannot_be_loaded_whole_changes_nothing(cluster, tmp_path: Path) -> None:
    a, file = cluster.replica("a", frame_limit=2**16), tmp_path / "file"
    header, *lines, end = STORED.read_text(encoding="utf-8").strip().split("\n")
    bad = ["", "[", "[" * 100_000, '{"path":[],"type":"text","value":""}', '{"path":[0],"type":"item","value":1}']
    bad += [
        f'{{"path":{path},"type":"{kind}","value":{value}}}'
        for path, kind, value in (
            ('["x"]', "unknown", 1),
            ('["x"]', "map", "{}"),
            ('["x"]', "counter", 10**30),
            ('["x"]', "add-wins set", "[1.5]"),
            ('["x"]', "register", '{"$decimal":"x"}'),
            ('["x"]', "register", '{"$packed":"AAAA"}'),
            ('["x"]', "register", f'"{"x" * 2**16}"'),
            ('["x",1]', "item", 1),
            ('["text","x"]', "counter", 1),
        )
    ]
    cases = [("\n".join((header, *lines, line, end)), f"line {len(lines) + 2} of") for line in bad]
    cases += [("", "no export"), ("{}\n" + end, "no export"), ("\n".join((header, *lines)), "truncated")]
    for content, text in cases:
        file.write_text(content, encoding="utf-8")
        with pytest.raises(FormatError, match=text):
            cluster.run(a.load(file))
    file.write_text(header.replace("1", "2") + "\n" + end)
    with pytest.raises(VersionError):
        cluster.run(a.load(file))
    assert a.value == {}


def test_a_node_loads_into_a_journal_and_exports_from_a_group(tmp_path: Path) -> None:
    address, journal, file = free_address(), str(tmp_path / "journal"), str(tmp_path / "file")
    node = "node", "keeper", "--listen", address
    assert_one_line(invoke(*node, "--journal", journal, "--export", file), 2, "--export needs values")
    assert_one_line(invoke(*node, "--load", str(STORED)), 2, "--load needs somewhere")
    assert_one_line(invoke(*node, "--journal", journal, "--load", __file__), 2, "no export")
    assert_one_line(invoke(*node, "--journal", journal, "--load", str(STORED)), 0, "loaded")
    with SyncReplica(datatypes.open("keeper", listen=address, journal=journal)) as keeper:
        done = invoke("node", "guest", "--listen", "127.0.0.1:0", "--join", address, "--export", file)
        assert_one_line(done, 0, "exported")
        assert keeper["text"] == "héllo 🌍"
    assert Path(file).read_bytes() == STORED.read_bytes()


def test_a_node_exports_the_names_that_it_holds_and_says_which_it_lacks(tmp_path: Path) -> None:
    address, file = free_address(), tmp_path / "file"
    with SyncReplica(datatypes.open("paris", listen=address, holds=["eu", "us"])) as paris:
        paris["eu"], paris["us"] = "Lisbon", "Boston"
        guest = "node", "guest", "--listen", "127.0.0.1:0", "--join", address, "--hold"
        assert_one_line(invoke(*guest, "uk", "--export", str(file)), 2, "no member holds 'uk'")
        assert_one_line(invoke(*guest, "eu", "--export", str(file)), 1, "would lack 'us'", "--partial")
        assert not file.exists()
        done = invoke(*guest, "eu", "--export", str(file), "--partial")
        assert file.stat().st_mode & 0o777 == 0o600
        assert (done.returncode, "the export lacks 'us'" in done.stderr) == (0, True)
        assert ("Lisbon" in file.read_text(), "Boston" in file.read_text()) == (True, False)
        paris["eu"] = "Porto"
        with SyncReplica(datatypes.open("tokyo", listen="127.0.0.1:0", join=address)):
            assert_one_line(invoke(*guest, "eu", "--load", str(file)), 0, "loaded")
        assert paris["eu"] == "Lisbon"


def test_a_keeper_that_is_the_last_holder_refuses_to_leave(cluster, capsys) -> None:
    keeper, other, asked = cluster.replica("keeper", holds=["eu"]), cluster.replica("other"), LeaveRequest()

    def ask(question):
        return cluster.run(internals.answer_request(keeper.group, asked, question))

    assert re.search("last holder of 'eu'.*--force", ask("leave").error)
    cluster.run(other.hold("eu")), cluster.settle(), cluster.kill("other")
    assert re.search("stays a member.*--force", ask("leave").error)
    cluster.replica("listener")
    assert ask("leave").leaves
    with pytest.raises(TimeoutError):
        cluster.run(Keeper(keeper, None, None).wait_to_leave(asked), 7)
    assert (asked.is_set(), keeper.held) == (False, {"eu"})
    assert "--force" in capsys.readouterr().err
    assert ask("leave-forced").leaves
    cluster.run(Keeper(keeper, None, None).wait_to_leave(asked), 1)
