"""The index of rows by topic loses no row that a node still needs, and does not outgrow the node's log."""

from causalcast.protocols.locamu.locamu import NearLink, TreeLog
from causalcast.protocols.locamu.row_index import RowIndex


def test_a_rebuilt_index_has_the_rows_that_were_seen_or_reported_or_that_a_near_node_keeps():
    link = NearLink(told={("kept", "t"): (1, True), ("dropped", "t"): (1, False)}, shown={("shown", "t"): (1, False)})
    index = RowIndex()
    index.rebuild(TreeLog({"near": link}, {("seen", "t"): 1, ("seen", "other"): 1}))
    assert index.of("t") == [("kept", "t"), ("seen", "t"), ("shown", "t")]


def test_forgotten_rows_go_when_they_are_more_than_half():
    log = TreeLog(seen={("a", "t"): 1})
    index = RowIndex()
    sizes = []
    for origin in "abc":
        index.add((origin, "t"))
        index.prune(log)
        sizes.append(len(index.of("t")))
    assert sizes == [1, 2, 1]
