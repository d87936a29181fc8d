"""The speed, the think time and the column `region` of a recorded workload."""

import pytest

from causalcast.lab.deployed import hosts
from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.sweeps import grid, task
from tests.lab.scenes import REGIONS, S, measured, runs_of

ENGINES = pytest.mark.parametrize("measuring", [task.measure, hosts.measure], ids=["simulator", "hosts"])
TABLE = """\
time,sender,bytes,topic,after,region
0,ann,10,,,asia
0.01,bob,20,,1,asia
0.02,bob,30,,2,
4,cho,40,,1,us
"""
WITHOUT_REGIONS = "\n".join(line.rpartition(",")[0] for line in TABLE.splitlines())


def runs(folder, options="", table=TABLE, run="nodes = 3", regions=REGIONS, head="", **more):
    (folder / "talk.csv").write_text(table)
    text = f'{head}\n[run]\nstack = "tcb"\n{run}\nworkload = {{ file = "talk.csv"{options} }}\n[run.network]\n{regions}'
    return runs_of(folder, text, **more)


def seconds_of_broadcasts(trace):
    return {row.payload_bytes: row.time_ns / S for row in trace.of("broadcast")}


def test_the_speed_can_be_swept_and_divides_the_times_of_the_table(tmp_path):
    swept = runs(tmp_path, ', speed = "$speed"', head="grid = { speed = [0.5, 1, 8] }")
    assert [seconds_of_broadcasts(measured(run)[1])[40] for run in swept] == [13, 9, 5.5]


@ENGINES
def test_an_answer_waits_for_the_think_time_unless_that_has_passed(tmp_path, measuring):
    _, trace = measured(*runs(tmp_path, ", think_ns = 500_000_000"), measuring)
    assert seconds_of_broadcasts(trace) == pytest.approx({10: 5, 20: 5.501, 30: 6.001, 40: 9}, abs=5e-4)


@ENGINES
@pytest.mark.parametrize("roles", ["in-order", "random"])
def test_each_sender_is_in_its_region_and_the_other_members_fill_up_the_regions(tmp_path, roles, measuring):
    for run in runs(tmp_path, run=f'nodes = 6\ndeployed = true\nroles = "{roles}"', seeds=[1, 2]):
        _, trace = measured(run, measuring)
        places = run.spec.layout(run.seed).places
        senders = {row.payload_bytes: row.process for row in trace.of("broadcast")}
        assert [places[senders[size]] for size in (10, 20, 40)] == ["asia", "asia", "us"]
        assert sorted(places.values()) == ["asia", "asia", "eu", "eu", "us", "us"]
        took = {(sender, receiver): seconds for sender, receiver, _, seconds in trace.latencies()}
        assert [took[senders[10], senders[size]] for size in (20, 40)] == pytest.approx([0.001, 0.11], abs=5e-4)


def test_only_senders_of_one_region_share_a_member(tmp_path):
    table = TABLE.replace("1,asia", "1,us").replace("cho,40,,1,us", "cho,40,,1,us\n5,dee,50,,,us")
    (run,) = runs(tmp_path, ", share_members = true", table, "nodes = 2")
    places = run.spec.layout(1).places
    found = {row.payload_bytes: places[row.process] for row in measured(run)[1].of("broadcast")}
    assert found == {10: "asia", 20: "us", 30: "us", 40: "us", 50: "us"}


def test_results_stay_valid_if_the_new_settings_are_not_used(tmp_path):
    def digest(*arguments, **options):
        return grid.experiment_digest(runs(tmp_path, *arguments, **options))

    # Release 0.11.0 gave this digest.
    assert digest(table=WITHOUT_REGIONS) == "14e67b95fe8781b2e3b05d94"
    assert digest(", speed = 1, think_ns = 0", WITHOUT_REGIONS) == digest(table=WITHOUT_REGIONS) != digest()
    assert digest(regions="") == digest(table=WITHOUT_REGIONS, regions="")
    with pytest.warns(UserWarning, match="the column region is ignored"):
        other = digest(table=TABLE.replace("asia", "north").replace(",us", ",south"))
    assert other == digest(table=WITHOUT_REGIONS)


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"options": ", speed = 0"}, "cannot have the speed 0"),
        ({"options": ", speed = nan"}, "cannot have the speed nan"),
        ({"options": ", think_ns = -1"}, "think_ns of -1"),
        ({"options": ', regions = ["eu"]'}, "give its table a column `region`"),
        ({"table": TABLE.replace(",us", ",usa")}, "cho is in 'usa', which is no region; there are eu, us, asia"),
        ({"table": TABLE.replace("2,\n", "2,eu\n")}, "bob is in 'asia' and in 'eu'"),
        ({"regions": REGIONS.replace("names", 'placement = "blocks", names')}, "both place the senders"),
        ({"options": ", share_members = true", "run": "nodes = 1"}, "in 2 regions: raise nodes"),
    ],
)
def test_a_mistake_is_named_before_any_run(tmp_path, change, says):
    with pytest.raises(ExperimentInvalidError, match=says):
        runs(tmp_path, **change)
