"""Measured networks are read rightly, with a warning, or not at all. The files are made up, in published layouts."""

import json
import random
import warnings
from collections import Counter

import msgspec
import pytest

from causalcast.lab.experiment import load
from causalcast.lab.sweeps import grid
from causalcast.simulation import NS_PER_MS as MS
from causalcast.simulation import (
    Condition,
    Graph,
    InvalidModelError,
    Network,
    Regions,
    read_matrix,
    read_overlay,
    read_regions,
    simulate,
)
from causalcast.simulation.model.measured import with_tables
from tests.cli.in_process import invoke

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture
def saved(tmp_path):
    def save(text, name="f"):
        (tmp_path / name).write_text(text, encoding="utf-8")
        return tmp_path / name

    return save


def network_of(file, field, **options):
    return msgspec.convert(with_tables({field: {"file": file.name, **options}}, file.parent, "ab"), Network)


@pytest.mark.parametrize("separator", [",", ", ", ",\t", ";", "\t", " ", "   "])
@pytest.mark.parametrize("header", [None, "from|a|b", "|a|b", "a|b", "# From/to|a|b", "# from|a|b\nfrom|a|b"])
def test_every_layout_gives_the_same_latencies(saved, separator, header):
    text = "0.5|4.0e+01|\n45.25|2|\n" if header is None else f"{header}\na|0.5|40\nb|45.25|2\n"
    regions = read_regions(saved(text.replace("|", separator)))
    assert regions.names == (("a", "b") if header else ("site0", "site1"))
    assert regions.baselines_ns == ((500_000, 40 * MS), (45_250_000, 2 * MS))
    assert read_matrix(saved("0|2000\n3e3|0".replace("|", separator))).baselines_ns == ((0, 2 * MS), (3 * MS, 0))


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("unit", "expected"), [("s", 450 * MS), ("ms", 450_000), ("us", 450)])
def test_an_experiment_says_what_the_numbers_are(saved, unit, expected):
    saved("0 0.9\n0.9 0")
    text = f"""title = "t"\nsource = "own"\nshows = "s"\n[probes]\nreach = {{}}\n[run]\nstack = "tcb"\nnodes = 2
workload = {{ workload = "broadcasts", messages = 1 }}
network.regions = {{ file = "f", unit = "{unit}", round_trip = true, jitter = 0.1, placement = "random" }}"""
    file = str(saved(text, "e.toml"))
    regions = grid.runs(load(file), file, all_probes=False)[0].spec.network.regions
    assert regions == Regions(("site0", "site1"), ((0, expected), (expected, 0)), scale=0.1, placement="random")


@pytest.mark.parametrize(
    ("field", "text", "options", "said"),
    [
        ("regions", "0 0.2\n0.2 0", {}, "read as milliseconds"),
        ("matrix", "0,70\n70,0", {}, "read as microseconds"),
        ("regions", "0 0\n9 0", {"unit": "ms"}, "1 of 2 latencies between regions are 0"),
        ("regions", "0 9\n9 0", {"scale": 0.5}, "adds jitter.*round_trip"),
        ("links", "0;1;0.9", {}, ":1: 0.9 ms is read as 0"),
    ],
)
def test_a_likely_misunderstanding_causes_a_warning(saved, field, text, options, said):
    with pytest.warns(UserWarning, match=said):
        network_of(saved(text), field, **options)


@pytest.mark.parametrize(
    ("field", "text", "options", "said"),
    [
        ("regions", "0 9\n9 0", {"unit": "min"}, "not 'min'"),
        ("regions", "0 9\n9 0", {"round_trip": "false"}, "not 'false'"),
        ("regions", "0 9\n9 0", {"placement": "any"}, "not 'any'"),
        ("regions", "0 9\n9 0", {"jitter": 1, "scale": 1}, "another name"),
        ("regions", "0 1 2\n1 0 9\n2 9 0", {}, "if they are names"),
        ("regions", ",a,a\na,1,2\na,3,4", {}, "each region of the first row once"),
        ("matrix", "0\t1.5\n1.5\t0", {}, "`regions`, with unit"),
        ("links", "0;1;1", {"fractions": True}, "not True"),
        ("links", "0;1;1", {"unit": "s"}, "perhaps `fractions`"),
    ],
)
def test_mistakes_are_refused(saved, field, text, options, said):
    with pytest.raises((InvalidModelError, msgspec.ValidationError), match=said):
        network_of(saved(text), field, **options)


def test_links_drop_fractions_by_default(saved):
    with pytest.warns(UserWarning, match="drops all fractions"):
        assert network_of(saved("0;1;12.9"), "links").links[0].delay.delay_ns == 12 * MS


@pytest.mark.parametrize(("fractions", "expected"), [("keep", [132_875_000, 13 * MS]), ("drop", [132 * MS, 12 * MS])])
def test_links_keep_or_drop_fractions(saved, fractions, expected):
    network = network_of(saved("0;1;132.875\n1;0;12.99999999999"), "links", fractions=fractions)
    assert [link.delay.delay_ns for link in network.links] == expected


def test_a_random_placement_depends_on_the_seed_and_not_on_the_order_of_rows():
    def ends(positions):
        rows = tuple(tuple(abs(a - b) * MS for b in positions) for a in positions)
        regions = Regions(tuple(map(str, positions)), rows, placement="random")
        network = Network(regions=regions, conditions=tuple(map(Condition, regions.names)))
        runs = (simulate("unordered", nodes=2, messages=1, network=network, seed=seed) for seed in range(30))
        return [run.links.arrivals("p0", ["p1"], 0)[0] - run.queue.now for run in runs]

    assert ends([0, 100, 300]) == ends([300, 100, 0])
    assert set(ends([0, 100, 300])) == {100 * MS, 200 * MS, 300 * MS}


def test_a_random_placement_keeps_the_weights():
    places = Regions(("a", "b", "c"), ((1, 1, 1),) * 3, (3, 0, 1), placement="random").laid_out(40, 1)
    assert Counter(places) == {"a": 30, "c": 10}


@pytest.mark.parametrize("placement", [None, "in-order", "random"])
def test_unused_rows_cause_a_warning_until_a_placement_is_chosen(saved, placement):
    warnings.simplefilter("default", UserWarning)  # pytest restores the filters
    saved("0 5 9\n5 0 7\n9 7 0")
    file = saved(json.dumps({"regions": {"file": "f", "placement": placement}}), "n.json")
    done = invoke("simulate", "--nodes", "2", "--messages", "1", "--network", str(file))
    assert done.returncode == 0
    for words in ("Warning: only the first 2 of 3 regions", 'placement = "random"'):
        assert (words in done.stderr) == (placement is None)


@pytest.mark.parametrize(
    "text",
    [
        "0 1 2\n0 3 2\n1 2 3",
        "0 1 3\n1 2 3\n2 3 1",
        "0 1 .5\n1 2 .5\n2 0 .5",
        "a b 1\nb c 2",
        "0 1\n0 2 1",
        "from,to,weight\n0,1,2\n0,2,1",
        "0 1 2 3\n0 2 1 3",
    ],
)
def test_weights_do_not_become_links(saved, text):
    with pytest.raises(InvalidModelError, match=r"weighted edge list.*first two columns"):
        read_overlay(saved(text), nodes=len({word for line in text.splitlines() for word in line.split()[:2]}))


@pytest.mark.parametrize(
    "text",
    [
        "7400 7401 7402\n7401 7403 7404",
        "1 11 12\n11 111 112\n12 121 122",
        "1 1.1 1.2\n1.1 2.1 2.2",
        "hub 1 2 3",
        "0 1 2\n0 3 4",
        "0 1\n0 2 3",
    ],
)
def test_the_number_of_nodes_tells_a_typed_tree_from_weighted_edges(saved, text):
    nodes = len(set(text.split()))
    graph = read_overlay(file := saved(text), nodes=nodes)
    assert (len(graph.views), sum(map(len, graph.views))) == (nodes, nodes - 1)
    with pytest.warns(UserWarning, match=f"adjacency list of {nodes} nodes"):
        assert read_overlay(file) == graph
    done = invoke("simulate", "--stack=flood", f"--nodes={nodes}", "--messages=1", f"--overlay={file}")
    assert done.returncode == 0


@pytest.mark.parametrize("title", ["2026,3", "2026 03 02", "3;4", "1.5\t2"])
@pytest.mark.parametrize("table", ["from,a,b\na,1,40\nb,45,2", ";1;2\n1;1;40\n2;45;2"])
def test_a_title_may_consist_of_numbers(saved, title, table):
    assert read_regions(saved(f"{title}\n{table}")) == read_regions(saved(table))


def test_adjacency_lists_are_not_taken_for_weighted_edges(saved):
    assert read_overlay(saved("0 1 2\n1 3 4")).views == ((1, 2), (3, 4), (), (), ())
    assert read_overlay(saved("0 1 {'weight': 2}\n0 2 {'weight': 1}")).views == ((1, 2), (), ())
    source = random.Random(1)
    for degrees in [(2,), (3,), (1, 2), (0, 2)] * 10:
        others = ([peer for peer in range(5) if peer != node] for node in range(5))
        graph = Graph(tuple(tuple(source.choices(peers, k=source.choice(degrees))) for peers in others))
        graph.write(file := saved(""))
        assert read_overlay(file) == graph


@pytest.mark.parametrize("option", ["--overlay", "--network", "--regions", "--matrix"])
@pytest.mark.parametrize(("name", "text"), [("GML", "graph [\n node [ id 0 ]\n]"), ("GraphML", "<?xml ?><graphml/>")])
def test_graph_formats_are_refused_by_name(saved, option, name, text):
    done = invoke("simulate", option, str(saved(text)))
    assert done.returncode == 2
    assert name in done.stderr
    assert f"nx.read_{name.lower()}" in done.stderr


@pytest.mark.parametrize("name", ["trace.json", "trace.csv"])
def test_a_foreign_trace_is_refused_with_the_columns_that_it_needs(saved, name):
    done = invoke("simulate", "--faults", str(saved('[{"machine": "a", "down": 3}]', name)))
    assert done.returncode == 2
    assert "JSON" in done.stderr
    assert "time_s" in done.stderr


@pytest.mark.parametrize("separator", [",", ";", "\t"])
@pytest.mark.parametrize("gap", ["", "-", "N/A"])
@pytest.mark.parametrize("rows", [["_ 45", "45 _"], ["_ 45 90", "45 _ 75", "90 75 _"], ["_ 4 9", "5 _ 7", "8 6 _"]])
def test_a_table_without_names_does_not_lose_its_first_region(tmp_path, separator, gap, rows):
    (tmp_path / "t.csv").write_text("\n".join(rows).replace(" ", separator).replace("_", gap))
    with pytest.raises(InvalidModelError, match=r"write 0 on the diagonal|must be square"):
        read_regions(tmp_path / "t.csv")


def test_numbers_name_regions_if_they_count_or_follow_a_word(tmp_path):
    def names(text):
        (tmp_path / "t.csv").write_text(text)
        return read_regions(tmp_path / "t.csv").names

    assert names(",0,1\n0,,30\n1,30,\n") == ("0", "1")
    assert names("from,45,90\n45,,30\n90,30,\n") == names(",45,90\n45,0,30\n90,30,0\n") == ("45", "90")
    with pytest.warns(UserWarning, match="1 to 2 in the first row are read as names"):
        assert names(",1,2\n1,,30\n2,30,\n") == ("1", "2")
