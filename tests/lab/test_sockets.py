"""Runs on real processes: their figures, their crashes, their clocks, and what they refuse."""

import asyncio
import contextlib
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Barrier
from types import SimpleNamespace

import pytest

from causalcast import lab
from causalcast.demo.member import DemoMember
from causalcast.demo.workload import TalkPlan
from causalcast.lab import frames
from causalcast.lab.errors import MeasurementError
from causalcast.lab.experiment import load
from causalcast.lab.sockets import children, clocks, conduct
from causalcast.lab.sockets.beside import overload
from causalcast.lab.sockets.children import MemberEndedError, MemberProcess
from causalcast.lab.sockets.relay import LOOPBACK
from causalcast.lab.sockets.replay import replay
from causalcast.lab.sweeps import grid, task
from causalcast.lab.sweeps.summary import Summary, SummaryCell, this_machine
from tests.cli import command
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.lab.scenes import REGIONS, saved

LIFE = """
title = "A question and its answers"
source = ""
shows = ""
probes = { latency = {}, order = {}, cause_wait = {}, reach = {} }
[run]
stack = "tcb-dynamic"
nodes = 3
workload = { workload = "replies", wait = "constant:0" }
network = { delay = "constant:10", links = [] }
"""
FAULTY = f"""
[run]
stack = "tcb-dynamic"
nodes = 3
workload = {{ file = "messages.csv", begin_ns = 0 }}
faults = [
    {{ fault = "partition", groups = [["asia"]], at_ns = 1_000_000_000, for_ns = 2_000_000_000 }},
    {{ fault = "pause", process = "eu", at_ns = 4_000_000_000, for_ns = 2_000_000_000 }},
]
until_ns = 10_000_000_000
[run.network]
{REGIONS}
[probes]
latency = {{}}
timeline = {{ every_ms = 1000 }}
"""
HOUR_NS = 3600 * 10**9


def experiment(tmp_path, *changes):
    text = LIFE
    for old, new in changes:
        text = text.replace(old, new)
    (tmp_path / "life.toml").write_text(text)
    return str(tmp_path / "life.toml")


def run_on_sockets(tmp_path, *changes, options=()):
    return invoke("lab", "run", experiment(tmp_path, *changes), "--sockets", "--out", str(tmp_path), *options)


def test_real_processes_give_the_same_counts_no_shorter_delays_and_events(spark, tmp_path):
    done = run_on_sockets(tmp_path, ("nodes = 3", "nodes = 2"), options=("--json", "--events", "--traces"))
    assert done.returncode == 0, done
    said = json.loads(done.stdout)
    assert (said["audited"], said["violated"]) == (1, [])
    rows = {(row["metric"], row["statistic"]): row for row in said["beside"]}
    for counted in (("deliveries", "value"), ("cause_wait_ns", "count")):
        assert rows[counted]["sockets"] == rows[counted]["simulator"] == 2
    assert rows["latency_ns", "min"]["sockets"] >= rows["latency_ns", "min"]["simulator"] == 10_000_000
    assert (tmp_path / "sockets" / "life.json").exists()
    redundancy = frames.redundancy(lab.events(spark, tmp_path / "sockets" / "life")).first()
    assert (redundancy["count"], redundancy["max"]) == (2, 0)


@pytest.mark.spark
def test_a_recorded_workload_meets_regions_a_partition_and_a_pause(tmp_path):
    rows = (f"{number / 4},p{number % 3},50" for number in range(24))
    (tmp_path / "messages.csv").write_text("\n".join(["time,sender,bytes", *rows]))
    # The shared session has one slot, and so would not show a fault in a barrier stage of several tasks.
    options = ("--sockets", "--master", "local[2]", "--json", "--out", str(tmp_path))
    done = command.run("lab", "run", saved(tmp_path, FAULTY), *options, timeout=240)
    assert done.returncode == 0, done
    said = {(row["metric"], row["statistic"]): row for row in json.loads(done.stdout)["beside"]}
    assert said["deliveries", "value"]["sockets"] == said["deliveries", "value"]["simulator"] == 48
    assert said["latency_ns", "min"]["sockets"] >= 45_000_000
    found = json.loads((tmp_path / "sockets" / "mine.json").read_text())["cells"][0]["measured"]
    # Asia is partitioned from 1 s to 3 s, and the member in Europe pauses from 4 s to 6 s.
    assert found["latency_ns_at.1000"]["max"][0] > 1.3e9 < found["latency_ns_at.4000"]["max"][0]
    # The paused member sends its row of 4.5 s at 6 s, which only the response time of that period shows.
    assert found["response_time_ns_at.4000"]["mean"][0] > found["latency_ns_at.4000"]["mean"][0]
    assert found["response_time_ns"]["count"] == [48]
    assert found["unsent_rows"]["value"] == [0]


def in_two_tasks(run):
    """What `conduct` tells in two threads, which stand for the tasks of a barrier stage."""
    texts = ["", ""]
    barrier = Barrier(2, timeout=120)

    def all_gather(number, text):
        texts[number] = text
        barrier.wait()
        found = list(texts)
        barrier.wait()
        return found

    def lead(number):
        return list(conduct.conduct(run, task.Wishes(), number, LOOPBACK, partial(all_gather, number)))

    with ThreadPoolExecutor(2) as pool:
        return [each for told in pool.map(lead, range(2)) for each in told]


@pytest.mark.parametrize(("late_ns", "warns"), [((1e6, None), False), ((1e6, 9e6), True)])
def test_a_busy_machine_causes_a_warning(late_ns, warns):
    cell = SummaryCell({}, {"timer_lateness_ns": {"value": late_ns}})
    assert ("waited 9 ms" in overload(Summary("", "", "", this_machine(), (1, 2), 0, (cell,)))) == warns


def test_a_member_crashes_as_planned_and_a_wrong_clock_is_an_error(tmp_path, limits):
    limits(conduct, START_DELAY_S=0.3)
    crash = 'nodes = 3\nroles = "random"\nfaults = [{ fault = "crash", process = "@2", at_ns = 0 }]'
    talk = '"broadcasts", messages = 2, senders = 2, begin_ns = 500_000_000'
    file = experiment(
        tmp_path, ("tcb-dynamic", "cbcast"), ("nodes = 3", crash), ('"replies", wait = "constant:0"', talk)
    )
    (run,) = grid.runs(load(file), file, all_probes=False)
    told = in_two_tasks(run)
    rows = []
    record = task.judged(run, SimpleNamespace(write=rows.append), measuring=partial(replay, told))
    assert record.verdict == "pass"
    (victim,) = (row.process for row in rows if row.event == "crash")
    assert victim == run.spec.with_roles(run.seed).faults[0].process != "p2"
    measured = record.measured
    assert (measured["deliveries"], measured["reach_percent"].counts) == (4, {100: 4})
    assert measured["clock_error_ns"] == told[-1].clock.error_ns > 0
    assert 0 < measured["timer_lateness_ns"] < HOUR_NS
    wrong = clocks.ClockReading(0, HOUR_NS, 0)
    with pytest.raises(MeasurementError, match="before its broadcast"):
        replay(
            [*told[:1], *(each._replace(clock=clocks.Correction(wrong, wrong)) for each in told[1:])], run, None, None
        )


def test_real_processes_count_every_copy_of_a_burst(tmp_path, limits):
    limits(conduct, START_DELAY_S=0.3)
    talk = '"broadcasts", messages = 40, burst = 20, senders = 1, interval = "constant:300", begin_ns = 500_000_000'
    probes = ("latency = {}", "traffic = {}, redundancy = {}")
    file = experiment(tmp_path, ("tcb-dynamic", "pc"), ('"replies", wait = "constant:0"', talk), probes)
    (run,) = grid.runs(load(file), file, all_probes=False)
    measured = replay(in_two_tasks(run), run, None, None).measured
    assert measured["sends.PathMessage"] >= measured["cause_wait_ns"].statistic("count") == 2 * 40
    assert measured["rmr"] >= 0


def test_a_member_that_dies_unplanned_ends_the_run_in_all_tasks(tmp_path, monkeypatch):
    ask = MemberProcess.ask

    def killing(member, command, *given, **named):
        if (member.name, command) == ("p1", "connected"):
            member.send()  # no command, which ends its process
        return ask(member, command, *given, **named)

    monkeypatch.setattr(MemberProcess, "ask", killing)
    file = experiment(tmp_path, ("nodes = 3", "nodes = 2"))
    first, second = in_two_tasks(grid.runs(load(file), file, all_probes=False)[0])
    assert first == second
    assert "the process of p1 has ended" in first


def test_a_clock_is_read_within_the_stated_error_and_a_drift_is_corrected():
    with clocks.answering(LOOPBACK, lambda: time.monotonic_ns() + HOUR_NS) as port:
        reading = clocks.read(LOOPBACK, port)
    assert abs(reading.ahead_ns - HOUR_NS) <= reading.error_ns
    drifting = clocks.Correction(clocks.ClockReading(1000, 50, 2), clocks.ClockReading(3000, 70, 3))
    assert ([drifting.corrected(at) for at in (1000, 2000, 3000)], drifting.error_ns) == ([1050, 2060, 3070], 3)


def test_nobody_else_gets_a_members_port_before_it_enters(tmp_path, monkeypatch):
    ports = []
    relay = children.DelayingRelay
    monkeypatch.setattr(children, "DelayingRelay", lambda *given: ports.append(given[1]) or relay(*given))

    async def main():
        member = DemoMember("tess", TalkPlan())
        await member.listen(LOOPBACK)
        with pytest.raises(OSError, match="in use"):
            socket.create_server((LOOPBACK, ports[0]))
        await member.open("tcb-dynamic", {"tess": f"{LOOPBACK}:{ports[0]}"}, "", "a secret of 16 bytes", tmp_path)
        socket.create_connection((LOOPBACK, ports[0])).close()
        await member.close()

    asyncio.run(main())


def test_a_child_ends_with_the_connection_to_its_parent():
    with contextlib.closing(MemberProcess("tess", partial(DemoMember, "tess", TalkPlan()))) as member:
        host, _, port = member.ask("listen", LOOPBACK).partition(":")
        with socket.create_connection((host, int(port)), timeout=60) as relay:
            member.pipe.close()
            with contextlib.suppress(ConnectionResetError):
                assert relay.recv(1) == b""
        with pytest.raises(MemberEndedError, match="tess"):
            member.answer()


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (("links = []", "loss = 0.1"), "cannot have run.network.loss"),
        (("nodes = 3", 'nodes = 3\nthinking = "constant:1"'), "cannot have run.thinking"),
        (("nodes = 3", 'nodes = 3\nfaults = [{ fault = "leave", process = "@1", at_ns = 1 }]'), "the fault 'leave'"),
        (("links = []", "bits_per_second = 9"), "run.network.bits_per_second, which --hosts has"),
        (("order = {}", "tables = {}"), "cannot have the probe tables"),
    ],
)
def test_what_real_processes_would_ignore_is_refused(tmp_path, change, says):
    assert_one_line(run_on_sockets(tmp_path, change), 2, says)


@pytest.mark.usefixtures("spark")
def test_the_limit_is_the_size_of_the_cluster(tmp_path):
    done = run_on_sockets(tmp_path, ("tcb-dynamic", "cbcast"), ("nodes = 3", "nodes = 65"))
    assert_one_line(done, 2, "starts at most", "not 65", "--master")
