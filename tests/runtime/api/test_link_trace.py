"""`link_trace`: a row for each frame that a member on sockets sends or receives."""

from collections import Counter

import pytest

import causalcast
from causalcast.audit import assert_causal
from causalcast.testing import Cluster
from causalcast.trace import JsonLinesWriter, TraceWriteError, read_jsonl

NAMES = ("a", "a.b", "a.c")


def rows_in(folder):
    return [row for file in sorted(folder.glob("*.jsonl")) for row in read_jsonl(file)]


def copies(rows, event):
    ends = (lambda row: (row.process, row.peer)) if event == "send" else (lambda row: (row.peer, row.process))
    return Counter(
        (*ends(row), row.origin, row.counter, row.payload_bytes) for row in rows if row.event == event and row.origin
    )


@pytest.mark.parametrize("name", ["tcb-dynamic", "cbcast", "pc", "cptcast", "vcube-ps", "causal-aggregation", "locamu"])
def test_each_copy_of_a_burst_is_sent_and_received_and_each_delivery_has_one(name, tmp_path):
    async def burst(group):
        for size in (*range(40), 1_000_000):
            await group.broadcast(bytes(size))

    with Cluster(1) as cluster:
        files = {"trace": tmp_path / "trace", "link_trace": tmp_path / "links"}
        for each in NAMES:
            cluster.group(each, stack=name, journal=False, send_only=True, **files)
        cluster.settle()
        cluster.run(burst(cluster["a"]))
        cluster.advance(5)
    rows = rows_in(tmp_path / "links")
    assert copies(rows, "send") == copies(rows, "receive")
    arrived = {(receiver, counter, size) for _, receiver, _, counter, size in copies(rows, "receive")}
    assert arrived >= {(each, n, size) for each in NAMES[1:] for n, size in enumerate((*range(40), 1_000_000), 1)}
    assert all(row.overhead_bytes > 0 for row in rows_in(tmp_path / "trace") if row.event == "broadcast")
    assert_causal(tmp_path / "trace")


def test_a_replay_of_the_journal_writes_no_row_again(tmp_path):
    with Cluster(1) as cluster:
        for each in NAMES:
            cluster.group(each, stack="locamu", link_trace=tmp_path)
        cluster.run(cluster["a"].broadcast(b"once"))
        cluster.advance(5)
        cluster.kill("a")
        cluster.restart("a")
        cluster.run(cluster["a"].broadcast(b"again"))
        cluster.advance(5)
    rows = list(read_jsonl(tmp_path / "a.jsonl"))
    assert list(copies(rows, "send").values()) == [1] * 4
    assert [row.seq for row in rows] == list(range(1, len(rows) + 1))


def test_a_full_disk_ends_the_rows_and_not_the_group(tmp_path, monkeypatch):
    def full(writer, _):
        raise TraceWriteError(writer.path, OSError(28, "No space left on device"))

    monkeypatch.setattr(JsonLinesWriter, "write", full)
    with Cluster(1) as cluster:
        a = cluster.group("a", journal=False, link_trace=tmp_path)
        b = cluster.group("b", journal=False)
        cluster.settle()
        before = b.untaken
        cluster.run(a.broadcast(b"x"))
        cluster.settle()
        assert b.untaken > before
        with pytest.raises(TraceWriteError, match="free some space"):
            cluster.run(a.close())


def test_the_folder_of_the_trace_is_refused(tmp_path):
    with pytest.raises(ValueError, match="a different directory"):
        causalcast.open("a", listen=":0", trace=tmp_path, link_trace=f"{tmp_path}/.")
