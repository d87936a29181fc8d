"""A run's key says what the run is, and not how the file describes it."""

from tests.lab.scenes import runs_of

FILE = """
[grid]
AXES
[run]
stack = "tcb"
nodes = NODES
workload = { workload = "broadcasts", messages = 2 }
[probes]
traffic = { from_ms = FROM }
"""


def keys(folder, axes="", nodes="4", from_ms="0", more="", **options):
    text = FILE.replace("AXES", axes).replace("NODES", nodes).replace("FROM", from_ms)
    return [run.key for run in runs_of(folder, text + more, **options)]


def test_a_new_axis_and_a_new_name_keep_the_finished_runs(tmp_path):
    (fixed,) = keys(tmp_path)
    axis = keys(tmp_path, "nodes = [3, 4]", '"$nodes"')
    assert axis[0] != axis[1] == fixed
    assert keys(tmp_path, "size = [4, 3]", '"$size"') == axis[::-1]


def test_cells_that_differ_only_in_a_probe_have_keys_of_their_own_also_when_quick(tmp_path):
    axis = ("start = [0, 5]", "4", '"$start"', "[quick]\ngrid = { start = [5] }")
    first, second = keys(tmp_path, *axis)
    assert [first] == keys(tmp_path) != [second] == keys(tmp_path, *axis, quick=True)


def test_cells_that_mean_the_same_have_keys_of_their_own(tmp_path):
    assert len(set(keys(tmp_path, 'size = ["a", "b"]', '"$size"', more="[values.size]\na = 4\nb = 4"))) == 2


def test_each_engine_has_its_own_keys(tmp_path):
    assert len({keys(tmp_path, engine=engine)[0] for engine in ("simulator", "hosts", "sockets")}) == 3
