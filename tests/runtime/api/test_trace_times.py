"""Each row of a trace has the time of its own event, before and after a restart."""

import pytest

from causalcast.testing import Cluster
from causalcast.trace import read_jsonl


def test_the_times_of_a_trace_go_on_after_a_crash(tmp_path):
    with Cluster(1, time_of_day=1_800_000_000) as cluster:
        group = cluster.group("a", trace=tmp_path)
        for number in range(4):
            if number == 2:
                cluster.kill("a")
                group = cluster.restart("a")
            cluster.run(group.broadcast(b""))
            cluster.advance(100)
    times = [row.time_ns / 1e9 for row in read_jsonl(tmp_path / "a.jsonl") if row.event == "broadcast"]
    assert [each - times[0] for each in times] == pytest.approx([0, 100, 200, 300], abs=10)
