"""Every process whose log was read is a member of a broadcast, and logs that could hide a loss get no pass."""

import json
import re
import tomllib
from pathlib import Path

import pytest

from causalcast.audit import InputUnusable
from tests.audit.internals import run_command
from tests.audit.local import run_audit

PATTERNS = {"broadcast": "Sent {id}", "deliver": "Got {id}"}
HEALTHY = {"app": [f"Sent m{n}" for n in range(5)], "ams": ["Listening", *(f"Got m{n}" for n in range(5))]}


def write(folder, logs, ending="log"):
    for name, lines in logs.items():
        (folder / f"{name}.{ending}").write_text("".join(f"{line}\n" for line in lines))
    return folder


def in_files(folder, logs):
    return write(folder, logs), {"patterns": PATTERNS}


def in_folders(folder, logs):
    for name, lines in logs.items():
        (folder / name).mkdir()
        write(folder / name, {"out": lines})
    return folder, {"patterns": PATTERNS, "fields": {"process": "$folder"}}


def in_an_envelope(folder, logs):
    lines = [f"{name}  | {line}" for name, some in logs.items() for line in some]
    return write(folder, {"all": ["Attaching to the containers", *lines]}), {"patterns": PATTERNS}


def by_a_pattern(folder, logs):
    lines = [f"<{name}> {line}" for name, some in logs.items() for line in some]
    return write(folder, {"all": ["a banner", *lines]}), {"patterns": PATTERNS | {"every_line": "<{process}>"}}


def by_a_field(folder, logs):
    lines = [json.dumps({"node": name, "msg": line}) for name, some in logs.items() for line in some]
    mapping = {"patterns": PATTERNS, "fields": {"process": ["node", "$file"]}}
    return write(folder, {"all": ["a banner", *lines]}), mapping


@pytest.mark.sampled(2)
@pytest.mark.parametrize("form", [in_files, in_folders, in_an_envelope, by_a_pattern, by_a_field])
def test_a_process_without_events_allows_no_pass_unless_it_crashed_or_is_no_member(tmp_path, form) -> None:
    folder, mapping = form(tmp_path, HEALTHY | {"lon": ["ERROR Connection refused"]})

    def verdict(**options):
        return run_audit(folder, mapping=mapping, **options).verdict

    result = run_audit(folder, mapping=mapping)
    assert result.verdict == "inconclusive"
    assert result.doubts[0].startswith("lon logged no event")
    assert verdict(crashed=["lon"]) == verdict(processes=["app", "ams"]) == verdict(processes=2) == "pass"
    assert verdict(processes=["app", "ams", "lon"]) == verdict(processes=3) == "fail"
    assert verdict(processes=["app", "ams", "lon"], crashed=["lon"]) == verdict(processes=3, crashed=["lon"]) == "pass"


@pytest.mark.parametrize("form", [in_files, in_folders])
def test_an_empty_log_is_excused_only_if_its_process_crashed_or_is_no_member(tmp_path, form) -> None:
    folder, mapping = form(tmp_path, HEALTHY | {"lon": []})

    def verdict(**options):
        return run_audit(folder, mapping=mapping, **options).verdict

    assert verdict() == verdict(crashed=["ams"]) == verdict(processes=3) == "fail"
    assert verdict(crashed=["lon"]) == verdict(processes=3, crashed=["lon"]) == verdict(processes=2) == "pass"


def test_the_manuals_mapping_of_numbered_messages_passes_a_run_with_two_killed_processes(tmp_path) -> None:
    page = (Path(__file__).parents[3] / "docs/addons/audit/mapping.md").read_text()
    (mapping,) = re.findall(r'```toml\n(\[fields\]\nid = \["proc.*?)```', page, re.DOTALL)
    (tmp_path / "m.toml").write_text(mapping)
    (folder := tmp_path / "logs").mkdir()
    lines = ["b 1", "d 1 1", "d 3 1"]
    write(folder, {"proc1": lines, "proc2": [], "proc3": lines, "proc4": []}, "out")
    command = ["audit", str(folder), "--engine", "local", "--mapping", str(tmp_path / "m.toml"), "--crashed"]

    assert run_command([*command, "proc2,proc4"]) == 0
    assert run_command([*command, "proc2"]) == 1

    write(folder, {"proc1": lines[1:], "proc3": lines[1:]}, "out")
    with pytest.raises(InputUnusable, match=re.escape("(?P<n>")):
        run_audit(folder, mapping=tomllib.loads(mapping))


@pytest.mark.parametrize(
    ("sent", "verdict"),
    [("0123401", "inconclusive"), ("012340", "inconclusive"), ("001234", "pass"), ("012314", "pass")],
)
def test_ids_that_begin_anew_are_not_taken_for_retries(tmp_path, sent: str, verdict: str) -> None:
    folder, mapping = in_files(tmp_path, HEALTHY | {"app": [f"Sent m{n}" for n in sent]})

    result = run_audit(folder, mapping=mapping)

    assert result.verdict == verdict
    assert any("app publishes its first id, m0, again" in each for each in result.doubts) == (verdict != "pass")
