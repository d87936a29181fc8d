"""Runs end; lossy links, regions, conditions, churn traces and given overlays, each against its arithmetic."""

from collections import Counter
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from statistics import fmean
from typing import Any

import pytest

from causalcast.protocols import STACKS, stack
from causalcast.simulation import NS_PER_MS as MS
from causalcast.simulation import (
    Broadcasts,
    ChurnTrace,
    Condition,
    Constant,
    Crash,
    Graph,
    InvalidModelError,
    Join,
    Leave,
    Network,
    RandomGraph,
    Sites,
    Turnover,
    overlay_of,
    read_churn,
    read_overlay,
    read_regions,
    simulate,
)
from causalcast.simulation.simulator.failure import failure_text
from tests.simulation.memory import Rows
from tests.simulation.own_stacks import RUMOURS, SEQUENCER, OnArrival

S = 1000 * MS
OVERLAYS = [name for name, each in STACKS.items() if each.session_links]


def latencies(network: Network, workload: Broadcasts, nodes: int = 2, name: Any = "unordered") -> dict[Any, int]:
    """By receiver and counter, in the order of delivery."""
    rows: Any = Rows()
    simulate(name, nodes=nodes, workload=workload, network=network, trace=rows)
    sent = {row.counter: row.time_ns for row in rows if row.event == "broadcast"}
    return {(row.process, row.counter): row.time_ns - sent[row.counter] for row in rows if row.event == "deliver"}


@pytest.mark.parametrize("name", OVERLAYS)
def test_a_run_ends_though_lost_peers_are_sought_for_ever_and_a_late_workload_is_waited_for(name: str) -> None:
    workload = Broadcasts(2, senders=1, begin_ns=1000 * S)
    done = simulate(name, nodes=8, workload=workload, faults=[Crash("p3", 9 * S), Leave("p4", 9 * S)])
    assert (done.ended, done.counters.deliveries) == ("idle", 10)


def ticking(delay_ns: int, times: float) -> Any:
    class Ticking(OnArrival):
        def start(self) -> None:
            self.port.set_timer(delay_ns, 1)

        def timer(self, timer: Any) -> None:
            if timer < times:
                self.port.set_timer(delay_ns, timer + 1)

    return replace(RUMOURS, ordering=Ticking)


def test_timers_end_a_run_only_if_they_never_stop(limits) -> None:
    assert simulate(ticking(100_000 * S, 2), nodes=1, messages=0).ended == "quiescent"
    assert simulate(ticking(S, 1e99), nodes=1, messages=0).ended == "idle"
    limited = simulate(ticking(S, 1e99), nodes=1, messages=0, until_ns=9000 * S)
    assert (limited.ended, limited.queue.now) == ("until", 9000 * S)
    limits(MOST_AT_ONCE=100)
    with pytest.raises(InvalidModelError, match="stands still"):
        simulate(ticking(0, 1e99), nodes=1, messages=0, until_ns=S)


@pytest.mark.parametrize("name", OVERLAYS)
def test_session_links_turn_loss_into_delay(name: str) -> None:
    workload = Broadcasts(3, senders=2, begin_ns=200 * S)
    done = simulate(name, nodes=16, workload=workload, network=Network(loss=0.1)).counters
    assert (done.joins, done.deliveries, done.lost) == (15, 90, 0)
    assert done.retransmitted == pytest.approx(done.sends / 9, rel=0.3)


def test_timeouts_double_and_hold_up_what_follows() -> None:
    outage = Condition(at_ns=0, for_ns=250 * MS, loss=1)
    network = Network(Constant(10 * MS), conditions=(outage,), retransmit_ns=100 * MS)
    found = latencies(network, Broadcasts(5, Constant(100 * MS), senders=1))
    assert [each // MS for each in found.values()] == [310, 210, 110, 10, 10]


def test_bursts_keep_the_rate_of_loss_and_have_their_length() -> None:
    network = Network(Constant(MS), loss=0.2, loss_burst_ns=20 * MS)
    arrived = [counter for _, counter in latencies(network, Broadcasts(30_000, Constant(MS), senders=1))]
    assert len(arrived) == pytest.approx(24_000, rel=0.05)
    assert fmean(b - a - 1 for a, b in pairwise(arrived) if b > a + 1) == pytest.approx(20, rel=0.2)


def test_a_message_to_oneself_takes_no_time_and_is_not_lost() -> None:
    assert latencies(Network(loss=1), Broadcasts(3, senders=1, burst=2), name=SEQUENCER) == {
        ("p0", counter): 0 for counter in (1, 2, 3)
    }


def test_own_message_types_can_be_unqueued() -> None:
    network = Network(Constant(MS), transmission_ns=S, unqueued=("Data",))
    assert latencies(network, Broadcasts(1, senders=1), name=RUMOURS) == {("p1", 1): MS}


@pytest.mark.parametrize("text", [",eu,us\nus,45,2\neu,0.5,40\n", "\ufefffrom;eu;us\r\neu;0,5;40\r\nus;45;2\r\n;;\r\n"])
def test_regions_come_from_a_spreadsheet(text: str, tmp_path: Path) -> None:
    (tmp_path / "r.csv").write_text(text, encoding="utf-8")
    found = latencies(Network(regions=read_regions(tmp_path / "r.csv")), Broadcasts(1, senders=1), 3)
    assert found == {("p1", 1): 40 * MS, ("p2", 1): MS // 2}


@pytest.mark.parametrize(
    ("read", "text", "said"),
    [
        (read_regions, "", "is empty"),
        (read_regions, ",a\na,nan", ":2: 'nan' is no time"),
        (read_regions, ",a,b\na,1,2", "each region"),
        (read_regions, ",a,b,c\na,,1,\nb,1,,\nc,2,2,", "regions lack values: 'c'. Complete"),
        (read_regions, ",a,b,c\na,0,1,2\nb,1,0,3\nc,2,0", "regions lack values: 'c'. Complete"),
        (read_regions, ",a,b,x\na,,1,2\nb,1,,2\ny,2,2,", "no row: 'x'; these have no column: 'y'. Complete"),
        (read_regions, ",a,b\na,0,1\nb,1,0\nb,1,0", "named twice: 'b'"),
        (read_regions, ",a\na,1,2", ":2: 3 values"),
        (read_regions, "5,45,90\n45,10,75", ":1: 3 values in a table of 2 rows"),
        (read_regions, "a,b,c\n5,45,90\n45,10,75\n90,75,15", "name the regions in both"),
        (read_churn, "1,p0,join", "must name the columns"),
        (read_churn, "1,p0,crash\ntime_s,process,event\n2,p1,crash", ":1: values above the header"),
        (read_churn, "time_s;process;event\n1.200;p0;crash", ":2: '1.200' is ambiguous"),
        (read_churn, "# May\ntime_s,process,event\n#REF!,p0,crash", ":3: '#REF!' is no time"),
        (read_overlay, "0 1\n1 1", ":2: write a node"),
    ],
)
def test_a_wrong_file_is_named(read: Any, text: str, said: str, tmp_path: Path) -> None:
    (tmp_path / "f").write_text(text)
    with pytest.raises(InvalidModelError, match=said):
        read(tmp_path / "f")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("separator", ",;\t")
def test_tables_are_read_as_spreadsheets_save_them(separator: str, encoding: str, tmp_path: Path) -> None:
    def saved(text: str) -> Path:
        (tmp_path / "f").write_text(f"Measured, in May\n||\n{text}".replace("|", separator), encoding, newline="\r\n")
        return tmp_path / "f"

    regions = read_regions(saved('|Zürich|"Reno, NV"|\nZürich|"0,5"|40|\n"Reno, NV"|45|2|\n'))
    assert (regions.names, regions.baselines_ns) == (("Zürich", "Reno, NV"), ((MS // 2, 40 * MS), (45 * MS, 2 * MS)))
    churn = read_churn(saved('Time (s)|Process|Event|Note\n"0,5"|p1|Crash\n2|p1|JOIN|back\n'))
    assert churn.events == ((S // 2, "p1", "crash"), (2 * S, "p1", "join"))


@pytest.mark.parametrize("empty", ["", "-", "N/A"])
def test_an_empty_diagonal_is_no_delay(empty: str, tmp_path: Path) -> None:
    (tmp_path / "r.csv").write_text(f"Source,North Land,Far Isle\nNorth Land,{empty},24\nFar Isle,25,{empty}\n")
    assert read_regions(tmp_path / "r.csv").baselines_ns == ((0, 24 * MS), (25 * MS, 0))


def test_conditions_hold_by_site_and_time() -> None:
    conditions = (
        Condition(receiver="site1", at_ns=2 * S, for_ns=S, added_ns=7 * MS),
        Condition(sender="site0", at_ns=3 * S, for_ns=S, bits_per_second=8_000_000),
        Condition(receiver="p2", at_ns=4 * S, loss=1),
    )
    network = Network(Constant(MS), sites=Sites(2, Constant(5 * MS)), conditions=conditions)
    found = latencies(network, Broadcasts(4, Constant(S), 100_000, senders=1), 3)
    assert [found["p1", counter] // MS for counter in (1, 2, 3, 4)] == [5, 12, 105, 5]
    assert [time // MS for (name, _), time in found.items() if name == "p2"] == [1, 1, 201]
    with pytest.raises(InvalidModelError, match="'site1', which is no process or site"):
        simulate("tcb", nodes=3, network=Network(conditions=conditions))


@pytest.mark.parametrize("comes", [(), ((S, "new", "join"), (4 * S, "new", "crash"), (9 * S, "new", "join"))])
def test_a_node_of_a_tree_that_returns_in_a_churn_trace_recovers_and_misses_nothing(comes: Any) -> None:
    outages = ((10 * S, "p1", "crash"), (20 * S, "p1", "join"), (30 * S, "p3", "crash"), (40 * S, "p3", "join"))
    rows: Any = Rows()
    workload = Broadcasts(25, Constant(2 * S), senders=1)
    simulate("locamu", nodes=10, workload=workload, faults=[ChurnTrace((*comes, *outages))], trace=rows)
    delivered = Counter(row.process for row in rows if row.event == "deliver")
    assert delivered == dict.fromkeys([*(f"p{number}" for number in range(1, 10)), *["new"] * bool(comes)], 25)


@pytest.mark.parametrize(("name", "last"), [("cptcast", "p1+3"), ("tcb", "p1")])
def test_a_name_of_a_churn_trace_comes_back(name: str, last: str, tmp_path: Path) -> None:
    (tmp_path / "c.csv").write_text("process,event,time_s\np1,leave,1\np1,join,2\np1,join,4.5\np1,crash,3\n")
    rows: Any = Rows()
    workload = Broadcasts(1, senders=1, begin_ns=100 * S)
    simulate(name, nodes=3, workload=workload, faults=[read_churn(tmp_path / "c.csv")], trace=rows)
    assert {row.process for row in rows if row.event == "deliver"} == {last, "p2"}
    with pytest.raises(InvalidModelError, match="'p1' at 1 s, when it is already there"):
        simulate(name, nodes=3, faults=[ChurnTrace(((S, "p1", "join"),))])


@pytest.mark.parametrize("name", ["flood", "pc", "cptcast"])
@pytest.mark.parametrize("seed", range(4))
def test_everybody_gets_in_though_contacts_go(name: str, seed: int) -> None:
    faults: list[Any] = [Crash("p01", 0), Crash("p02", 6 * MS), Join("early", MS)]
    faults += [Turnover(2 * S, 50 * MS, join_every_ns=5 * MS), *(Crash(f"p0{n}", 2030 * MS) for n in range(3, 9))]
    done: Any = simulate(name, nodes=14, messages=0, faults=faults, seed=seed, until_ns=20 * S)
    assert [host.name for host in done.hosts.values() if not host.absent and not host.process.membership.member] == []


@pytest.mark.parametrize("name", OVERLAYS)
def test_a_given_overlay_carries_messages_at_once_and_heals(name: str) -> None:
    assert simulate(name, nodes=30, messages=0, overlay=RandomGraph(3)).counters.events == 0
    done = simulate(name, nodes=30, messages=2, overlay=RandomGraph(3))
    assert (done.ended, done.counters.deliveries) == ("quiescent", 2 * 30 * 29)
    line = Graph((*((number + 1,) for number in range(7)), ()))
    workload = Broadcasts(1, senders=1, begin_ns=300 * S)
    healed = simulate(name, nodes=8, workload=workload, overlay=line, faults=[Crash("p3", S)], until_ns=400 * S)
    assert healed.counters.deliveries == 6


@pytest.mark.parametrize("name", ["flood(active=5)", "pc", "cptcast-cyclon"])
def test_an_overlay_is_formed_once_and_kept(name: str, tmp_path: Path) -> None:
    formed = overlay_of(simulate(name, nodes=20, messages=0))
    formed.write(tmp_path / "o")
    done = simulate(name, nodes=20, messages=1, overlay=read_overlay(tmp_path / "o"))
    assert (overlay_of(done), done.counters.deliveries) == (formed, 380)
    with pytest.raises(InvalidModelError, match="20 nodes does not fit 5"):
        simulate(name, nodes=5, overlay=formed)
    with pytest.raises(InvalidModelError, match="has no overlay"):
        simulate("tcb", nodes=20, overlay=formed)


def test_a_process_that_raises_is_named() -> None:
    with pytest.raises(ZeroDivisionError) as raised:
        simulate(
            stack(RUMOURS, how="failing"),
            nodes=2,
            workload=Broadcasts(1, Constant(S)),
            network=Network(Constant(MS)),
            seed=7,
        )
    text = str(failure_text(raised.value))
    assert text.startswith("ZeroDivisionError: two (own_stacks.py, line ")
    assert text.endswith("process p1 of 'rumours' at 1.001000 s of virtual time, seed 7")


@pytest.mark.parametrize(
    ("read", "text"),
    [
        (read_churn, "time_s;process;event\n1.200;p0;crash\n2.5;p1;crash"),
        (read_regions, ";a;b\na;0.5;1.200\nb;1.200;1"),
        (read_regions, "0.5;1.200\n1.200;1"),
    ],
)
def test_one_cell_shows_the_decimal_mark_of_the_others(read: Any, text: str, tmp_path: Path) -> None:
    (tmp_path / "semicolons").write_text(text)
    (tmp_path / "commas").write_text(text.replace(";", ","))
    assert read(tmp_path / "semicolons") == read(tmp_path / "commas")
