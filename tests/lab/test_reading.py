"""`measure` of a trace is right, or names what is wrong with its input."""

import base64
import gzip
import json
import lzma
import re
import shutil
from xml.etree import ElementTree

import msgspec
import pytest

from causalcast import lab
from causalcast.lab import frames
from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import parse
from causalcast.lab.measure_page import Axis
from causalcast.lab.sweeps import grid, task
from causalcast.trace import JsonLinesWriter, TraceEvent
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke

RUN = """
title = "t"
source = ""
shows = ""
probes = { latency = {} }
run = { stack = "tcb", nodes = 4, workload = { workload = "broadcasts", messages = 10 } }
"""
DELIVERIES = 4 * 10 * 3


def write_run(folder, seed=1, more=""):
    """A simulated run with the files of real members: `trace/NAME.jsonl` and `links/NAME.jsonl`."""
    (run,) = grid.runs(parse(RUN.replace("nodes = 4", f"nodes = 4{more}").encode(), "f"), "f", seeds=[seed])
    for part in ("trace", "links"):
        (folder / part).mkdir(parents=True)
    with JsonLinesWriter(folder / "all") as writer:
        task.measure(run._replace(standard={}), events=writer)
    for line in (folder / "all").read_bytes().splitlines(keepends=True):
        row = msgspec.json.decode(line, type=TraceEvent)
        with (folder / ("links" if row.peer else "trace") / f"{row.process}.jsonl").open("ab") as file:
            file.write(line)
    (folder / "all").unlink()
    return folder


def pack(file, ending, compress):
    file.with_name(file.name + ending).write_bytes(compress(file.read_bytes()))
    file.unlink()


def edit(file, change):
    file.write_text("".join(change(file.read_text().splitlines(keepends=True))))


def add_run_with_other_names(folder):
    for file in list(write_run(folder / "other", 2).glob("*/*.jsonl")):
        edit(file, lambda lines: (re.sub(r'"p(\d)"', r'"q\1"', line) for line in lines))


SPOILT = {
    "copied": (lambda at: shutil.copy(at / "trace/p1.jsonl", at / "trace/p1 (1).jsonl"), "trace of p1 .* twice"),
    "copied links": (lambda at: shutil.copy(at / "links/p1.jsonl", at / "links/x.jsonl"), "link trace of p1 .* twice"),
    "two runs": (lambda at: write_run(at / "other", 2), "runs are mixed"),
    "two groups": (add_run_with_other_names, "p0 with that of q0"),
    "missing": (lambda at: (at / "trace/p1.jsonl").unlink(), "p1, but its trace is missing"),
    "missing links": (lambda at: (at / "links/p1.jsonl").unlink(), "p1 .* link trace is missing"),
    "emptied": (lambda at: (at / "trace/p1.jsonl").write_text(""), "p1.jsonl is empty"),
    "first part lost": (lambda at: edit(at / "trace/p1.jsonl", lambda lines: lines[5:]), "p1 .* missing or damaged"),
    "packed for no Spark": (lambda at: pack(at / "trace/p1.jsonl", ".xz", lzma.compress), "p1.jsonl.xz"),
}


@pytest.mark.parametrize("how", SPOILT)
def test_input_that_would_give_wrong_figures_is_refused_with_its_cause(spark, tmp_path, how):
    spoil, cause = SPOILT[how]
    spoil(write_run(tmp_path))
    with pytest.raises(ResultsUnusableError, match=cause):
        lab.events(spark, tmp_path)


def measured(folder):
    done = invoke("measure", str(folder / "trace"), str(folder / "links"), "--out", str(folder / "out"), "--json")
    return json.loads(done.stdout) if done.returncode == 0 else done


@pytest.mark.usefixtures("spark")
def test_zipped_and_rotated_files_are_read_and_the_charts_have_axes(tmp_path):
    write_run(tmp_path)
    pack(tmp_path / "trace/p1.jsonl", ".gz", gzip.compress)
    shutil.copy(tmp_path / "trace/p2.jsonl", tmp_path / "trace/p2.jsonl.1")
    edit(tmp_path / "trace/p2.jsonl.1", lambda lines: lines[:20])
    edit(tmp_path / "trace/p2.jsonl", lambda lines: lines[20:])
    report = measured(tmp_path)
    assert (report["missing"], report["notes"]) == ({}, [])
    assert (report["metrics"]["latency_ns"][0]["count"], report["metrics"]["rmr"][0]["max"]) == (DELIVERIES, 0)
    chart = re.search(r'base64,([^"]+)', (tmp_path / "out/measure.html").read_text())[1]
    texts = [each.text for each in ElementTree.fromstring(base64.b64decode(chart)).iterfind(".//{*}text")]
    assert {"Latency (ms)", "deliveries up to the value (%)", "0", "100"} <= set(texts)


@pytest.mark.usefixtures("spark")
def test_logs_that_end_early_and_clocks_that_differ_are_named(tmp_path):
    write_run(tmp_path)
    for part in ("trace", "links"):
        edit(tmp_path / part / "p1.jsonl", lambda lines: lines[: {"trace": 12, "links": 3}[part]])  # noqa: B023
    edit(tmp_path / "trace/p2.jsonl", lambda lines: (line.replace('"time_ns":', '"time_ns":9') for line in lines))
    report = measured(tmp_path)
    assert set(report["missing"]) == {"Redundancy", "Metadata", "Wait for causes"}
    assert "fewer copies than deliveries" in report["missing"]["Redundancy"]
    cut_short, clocks, killed = report["notes"]
    assert "--crashed" in killed
    assert "have no broadcast row" in cut_short
    assert "clocks differ" in clocks


def test_a_reused_number_fails_the_query_and_the_command(spark, tmp_path):
    write_run(
        tmp_path, more=', faults = [{ fault = "rollback", process = "@2", at_ns = 60_000_000, to_ns = 20_000_000 }]'
    )
    assert_one_line(measured(tmp_path), 2, "same number", "p2")
    with pytest.raises(Exception, match="same number"):
        frames.latency(lab.events(spark, tmp_path)).collect()


@pytest.mark.parametrize(("low", "high"), [(0, 0), (100, 100), (-11, 45), (-3, -3), (0.002, 4062), (0, 1e-4), (22, 62)])
def test_an_axis_has_few_ticks_and_room_for_all_values(low, high):
    axis = Axis.around(low, high)
    assert 2 <= len(axis.ticks) <= 11
    assert axis.ticks[0] <= low <= high <= axis.ticks[-1]
    assert 0 <= axis.place(low) <= axis.place(high) <= 1


def test_a_killed_process_is_hinted_at_and_can_be_named(spark, tmp_path):
    trace = write_run(tmp_path, more=', faults = [{ fault = "crash", process = "@3", at_ns = 50_000_000 }]') / "trace"
    edit(trace / "p3.jsonl", lambda lines: lines[:-1])
    command = ("measure", str(trace), "--json", "--out", str(tmp_path / "out"))
    assert "--crashed" in json.loads(invoke(*command).stdout)["notes"][-1]
    said = json.loads(invoke(*command, "--crashed", "p3").stdout)
    assert (said["metrics"]["reach_percent"][0]["min"], said["notes"]) == (100, [])
    assert_one_line(invoke(*command, "--crashed", "p9"), 2, "'p9' has no log")
